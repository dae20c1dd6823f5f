module maille.dev/tests/peers/http-stacks

go 1.24.0
