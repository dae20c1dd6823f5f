module maille.dev/tests/peers/http-stacks

go 1.27.0
