package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"
)

// answerMax is the largest answer that is read, in bytes.
const answerMax = 1024

// confirm asks the operator to type a word before a change that can't be undone. A y would be
// typed without thinking.
func confirm(c *cobra.Command, word string) error {
	if yes, _ := c.Flags().GetBool("yes"); yes {
		return nil
	}
	fmt.Fprintf(c.ErrOrStderr(), "Type %s to confirm: ", word)
	// A read from a terminal can't be cancelled, so Ctrl-C ends the program here.
	defer context.AfterFunc(c.Context(), func() { os.Exit(exitFailed) })()
	line, err := bufio.NewReader(io.LimitReader(c.InOrStdin(), answerMax)).ReadString('\n')
	if err != nil {
		fmt.Fprintln(c.ErrOrStderr()) // the answer has no newline
	}
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	switch line = strings.TrimSpace(line); line {
	case word:
		return nil
	case "":
		return withHint(errors.New("nothing was changed"), "type the word, or add --yes")
	}
	return withHint(errors.New("nothing was changed"), fmt.Sprintf("%q is not %s", printable(line), word))
}

// withYes adds the flag --yes to c, for confirm.
func withYes(c *cobra.Command) *cobra.Command {
	takeBool(c, "yes", new(bool))
	return c
}
