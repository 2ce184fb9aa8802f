package cli

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"cistern/gossip/base/human"
)

// maxResponse is the maximum length of the response to a prompt, in bytes.
const maxResponse = 1024

// confirm asks the operator to type a word before an irreversible change. A plain "y" is too easy to type
// without thinking.
func confirm(c *cobra.Command, word string) error {
	if yes, _ := c.Flags().GetBool("yes"); yes {
		return nil
	}
	fmt.Fprintf(c.ErrOrStderr(), "Type %s to confirm: ", word)
	// A read from a terminal can't be canceled, so Ctrl-C exits the process here.
	defer context.AfterFunc(c.Context(), func() { os.Exit(exitFailed) })()
	line, err := bufio.NewReader(io.LimitReader(c.InOrStdin(), maxResponse)).ReadString('\n')
	if err != nil {
		fmt.Fprintln(c.ErrOrStderr()) // the input did not end with a newline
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
	return withHint(errors.New("nothing was changed"), fmt.Sprintf("%q is not %s", human.Printable(line), word))
}

// confirmOnTerminal asks a question about a change that can be undone, unless the command has --yes or runs in
// a script.
func confirmOnTerminal(c *cobra.Command, question string) error {
	in, isFile := c.InOrStdin().(*os.File)
	if yes, _ := c.Flags().GetBool("yes"); yes || !isFile || !term.IsTerminal(int(in.Fd())) {
		return nil
	}
	fmt.Fprintf(c.ErrOrStderr(), "%s [y/N] ", question)
	defer context.AfterFunc(c.Context(), func() { os.Exit(exitFailed) })() // see confirm
	line, _ := bufio.NewReader(io.LimitReader(in, maxResponse)).ReadString('\n')
	if response := strings.ToLower(strings.TrimSpace(line)); response != "y" && response != "yes" {
		return errors.New("nothing was changed")
	}
	return nil
}

// withYes adds the flag --yes to c, for confirm.
func withYes(c *cobra.Command) *cobra.Command {
	globalBool(c, "yes", new(bool))
	return c
}
