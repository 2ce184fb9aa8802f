package main

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"cistern/gossip/await"
)

// guideCommand matches the arguments of a command behind a prompt, or in backquotes.
var guideCommand = regexp.MustCompile("(?m)(?:\\$ |`|^    )(?:sudo )?cistern ([^`#|>&\n]+)")

// The commands in README.md and docs exist, with their flags and their number of arguments.
func TestCommandsInGuides(t *testing.T) {
	pages, err := filepath.Glob("../../docs/*.md")
	await.NoError(t, err)
	found := 0
	for _, page := range append(pages, "../../README.md", "../../docs/example/README.md") {
		text, err := os.ReadFile(page)
		await.NoError(t, err)
		for _, m := range guideCommand.FindAllStringSubmatch(string(text), -1) {
			found++
			root := newRoot()
			root.InitDefaultHelpCmd()
			c, args, err := root.Find(strings.Fields(m[1]))
			if err == nil {
				err = c.ParseFlags(args)
			}
			if err == nil && c.Flags().NArg() > 0 {
				err = c.ValidateArgs(c.Flags().Args())
			}
			isAbridged := strings.Contains(fmt.Sprint(err), "flag needs an argument") // prose may leave out arguments and a flag's value
			if err != nil && !isAbridged || c.Hidden {
				t.Errorf("%s: cistern %s: got %v, hidden: %t", page, m[1], err, c.Hidden)
			}
		}
	}
	if found < 100 {
		t.Errorf("found %d commands, want 100 or more", found)
	}
}
