// Porcupine checks that a history of reads and writes of registers is linearizable.
//
// It reads the history as JSON from the file named by its argument. The exit code is 0 if the
// history is linearizable, 1 if it is not, and 2 if there is no verdict.
package main

import (
	"encoding/json"
	"fmt"
	"os"
	"time"

	"github.com/anishathalye/porcupine"
)

// The search is exponential in the worst case.
const timeout = 2 * time.Minute

// An operation writes Value to the register Key, or has read it. A register starts at 0.
type operation struct {
	Key      int
	IsWrite  bool `json:"is_write"`
	Value    uint64
	Called   int64
	Returned int64
}

var register = porcupine.Model{
	Init: func() any { return uint64(0) },
	Step: func(state, input, _ any) (bool, any) {
		op := input.(operation)
		return op.IsWrite || op.Value == state, op.Value
	},
}

func read(path string) (map[int][]porcupine.Operation, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	var history []operation
	if err := json.Unmarshal(text, &history); err != nil {
		return nil, err
	}
	byKey := map[int][]porcupine.Operation{}
	for _, op := range history {
		entry := porcupine.Operation{Input: op, Call: op.Called, Return: op.Returned}
		byKey[op.Key] = append(byKey[op.Key], entry)
	}
	return byKey, nil
}

func main() {
	if len(os.Args) != 2 {
		fmt.Fprintln(os.Stderr, "usage: porcupine HISTORY")
		os.Exit(2)
	}
	byKey, err := read(os.Args[1])
	if err != nil {
		fmt.Fprintln(os.Stderr, "cannot read the history:", err)
		os.Exit(2)
	}
	for key, operations := range byKey {
		switch porcupine.CheckOperationsTimeout(register, operations, timeout) {
		case porcupine.Illegal:
			fmt.Printf("the history of key %d is not linearizable\n", key)
			os.Exit(1)
		case porcupine.Unknown:
			fmt.Fprintf(os.Stderr, "no verdict on key %d after %v\n", key, timeout)
			os.Exit(2)
		}
	}
}
