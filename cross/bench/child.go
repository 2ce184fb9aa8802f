package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
)

// childArg is the first argument of a child process, which runs this same binary. It is followed by the
// name of a task and the task's input as JSON.
const childArg = "measure"

// tasks lists the tasks that a child process can run. Inputs and results are encoded as JSON.
var tasks = map[string]func(in string) (any, error){
	"fill":     task(fillStore),
	"drain":    task(measureDrain),
	"simulate": task(simulate),
}

func task[In, Out any](do func(In) (Out, error)) func(string) (any, error) {
	return func(text string) (any, error) {
		var in In
		if err := json.Unmarshal([]byte(text), &in); err != nil {
			return nil, err
		}
		return do(in)
	}
}

// childMain runs a task and prints its result.
func childMain(name, in string) error {
	result, err := tasks[name](in)
	if err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(result)
}

// runInChild runs a task in a child process and returns its result.
func runInChild[In, Out any](ctx context.Context, name string, in In) (out Out, err error) {
	text, err := json.Marshal(in)
	if err != nil {
		return out, err
	}
	self, err := os.Executable()
	if err != nil {
		return out, err
	}
	child := exec.CommandContext(ctx, self, childArg, name, string(text))
	child.Stderr = os.Stderr
	printed, err := child.Output()
	if err != nil {
		return out, fmt.Errorf("%s %s: %w", name, text, err)
	}
	return out, json.Unmarshal(printed, &out)
}
