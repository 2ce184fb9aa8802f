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

	"cistern/gossip/base/textfile"
)

// maxPasswordLine is the longest line with a password, in bytes.
const maxPasswordLine = 1024

// inputPassword returns a password that is typed twice on a terminal, or the first line of stdin. It returns
// errEmptyPassword if there is none.
func inputPassword(c *cobra.Command, prompt string) (string, error) {
	if f, ok := c.InOrStdin().(*os.File); ok && term.IsTerminal(int(f.Fd())) {
		return askPassword(c.Context(), f, c.ErrOrStderr(), prompt)
	}
	return readPassword(textfile.NewReader(io.LimitReader(c.InOrStdin(), maxPasswordLine)))
}

var errEmptyPassword = usageError("type one, write it to stdin, or add --generate", "the password is empty")

func readPassword(r io.Reader) (string, error) {
	line, err := bufio.NewReader(r).ReadString('\n')
	if err != nil && !errors.Is(err, io.EOF) {
		return "", err
	}
	line = strings.TrimRight(line, "\r\n")
	if line == "" {
		return "", errEmptyPassword
	}
	if strings.ContainsRune(line, 0) {
		return "", usageError("save it as UTF-8", "the password has a zero byte, as UTF-16 without a byte order mark does")
	}
	return line, nil
}

// askPassword asks for a password twice, to catch typing errors.
func askPassword(ctx context.Context, terminal *os.File, w io.Writer, prompt string) (string, error) {
	fd := int(terminal.Fd())
	before, err := term.GetState(fd)
	if err != nil {
		return "", err
	}
	// A read from a terminal can't be canceled, so Ctrl-C exits the process here. Terminal echo must be
	// restored first.
	defer context.AfterFunc(ctx, func() {
		_ = term.Restore(fd, before)
		os.Exit(exitFailed)
	})()
	var responses [2]string
	for i, question := range []string{prompt, "Again: "} {
		fmt.Fprint(w, question)
		typed, err := term.ReadPassword(fd)
		fmt.Fprintln(w)
		if err != nil {
			return "", err
		}
		if len(typed) == 0 {
			return "", errEmptyPassword
		}
		responses[i] = string(typed)
	}
	if responses[0] != responses[1] {
		return "", usageError("", "the two passwords differ; nothing was changed")
	}
	return responses[0], nil
}
