module maille.dev/tests/peers/go-mux

go 1.27.0
