// Porcupine gives a second opinion on the judge `linearizable`. It reads the output of `quorate-lab export` from
// standard input. The exit status is 0 if every key's history is linearizable, 1 if one is not, and 2 without a verdict.
package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"os"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
)

const timeoutPerKey = time.Minute

// A register is a key's value. The zero value is a key that doesn't exist.
type register struct {
	exists bool
	value  string
}

func (r *register) UnmarshalJSON(text []byte) error {
	r.exists = string(text) != "null"
	return json.Unmarshal(text, &r.value)
}

// An operation is a line of the export, which docs/judge.md describes.
type operation struct {
	Client, Key, Kind      string
	Value, Expected, Found register
	Invoked                int64
	Completed              *int64
	Succeeded              bool
}

var model = porcupine.Model{
	Init: func() any { return register{} },
	Step: func(state, input, _ any) (bool, any) {
		before, op := state.(register), input.(operation)
		swaps := op.Kind == "swap" && before == op.Expected
		fits := op.Completed == nil || (op.Found == before && op.Succeeded == swaps)
		if op.Kind == "put" || op.Kind == "delete" || swaps {
			return fits, op.Value
		}
		return fits, before
	},
}

func read(input io.Reader) (map[string][]porcupine.Operation, error) {
	histories := map[string][]porcupine.Operation{}
	decoder := json.NewDecoder(input)
	decoder.DisallowUnknownFields()
	for decoder.More() {
		var op operation
		if err := decoder.Decode(&op); err != nil {
			return nil, err
		}
		if !slices.Contains([]string{"get", "put", "delete", "swap"}, op.Kind) {
			return nil, fmt.Errorf("unknown kind %q", op.Kind)
		}
		// A write with an unknown outcome never returns. Taking effect after everything else is the same as never.
		returned := int64(math.MaxInt64)
		if op.Completed != nil {
			returned = *op.Completed
		}
		histories[op.Key] = append(histories[op.Key], porcupine.Operation{Input: op, Call: op.Invoked, Return: returned})
	}
	if len(histories) == 0 {
		return nil, errors.New("no operations")
	}
	return histories, nil
}

func check(input io.Reader, output io.Writer) int {
	histories, err := read(input)
	if err != nil {
		fmt.Fprintln(output, "cannot read the history:", err)
		return 2
	}
	status, count := 0, 0
	for _, key := range slices.Sorted(maps.Keys(histories)) {
		count += len(histories[key])
		switch porcupine.CheckOperationsTimeout(model, histories[key], timeoutPerKey) {
		case porcupine.Illegal:
			fmt.Fprintln(output, "not linearizable:", key)
			return 1
		case porcupine.Unknown:
			fmt.Fprintln(output, "undecided:", key)
			status = 2
		}
	}
	if status == 0 {
		fmt.Fprintf(output, "linearizable: %d operations on %d keys\n", count, len(histories))
	}
	return status
}

func main() { os.Exit(check(os.Stdin, os.Stdout)) }
