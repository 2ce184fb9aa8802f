package cli

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"cistern/gossip/base/await"
)

// mention matches a command line in a message or a help text: between quotes, or after a prompt. It ends
// before a pipe or the like.
var mention = regexp.MustCompile(`(?m)(?:\x60|(?:^|[\w.:] )"|\$ |sudo )cistern ([a-z][^\x60"|&<>#;%\\\n]*)`)

// findMentions returns the command lines in a text, without the word cistern.
func findMentions(text string) (all []string) {
	for line := range strings.Lines(text) {
		if !strings.Contains(line, "cistern ") { // far faster than the regular expression
			continue
		}
		for _, m := range mention.FindAllStringSubmatch(line, -1) {
			all = append(all, m[1])
		}
	}
	return all
}

// Every command mentioned in the binary's messages, the package's files or the guides exists and has the
// flags mentioned.
func TestMentionedCommandsExist(t *testing.T) {
	root, mentions := newRoot(), 0
	root.InitDefaultHelpCmd()
	root.InitDefaultCompletionCmd()
	check := func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() || strings.HasSuffix(path, "_test.go") || !slices.Contains([]string{".go", ".md", ".toml", ".service", ".path", ".conf", ".yaml", ""}, filepath.Ext(path)) {
			return err
		}
		text, err := os.ReadFile(path)
		for _, line := range findMentions(string(text)) {
			mentions++
			if problem := checkMention(root, strings.Fields(line)); problem != "" {
				t.Errorf("%s: `cistern %s`: %s", path, line, problem)
			}
		}
		return err
	}
	for _, dir := range []string{"agent", "bridge", "firmware", "gossip", "segstore", "cross/packaging/deb", "docs", "README.md"} {
		await.NoError(t, filepath.WalkDir("../../"+dir, check))
	}
	if mentions < 100 {
		t.Errorf("found %d commands, want at least 100", mentions)
	}
}

// checkMention returns the problem of a command line, or "".
func checkMention(root *cobra.Command, words []string) string {
	c, rest, _ := root.Find(words)
	takesNoArgument := c.HasSubCommands() && !strings.Contains(c.Use, " ")
	if takesNoArgument && len(rest) > 0 && rest[0][0] != '-' {
		return "no such command"
	}
	for _, word := range rest {
		name, isFlag := strings.CutPrefix(word, "--")
		if name, _, _ = strings.Cut(name, "="); isFlag && name != "help" && c.LocalFlags().Lookup(name) == nil {
			return "no flag " + word
		}
	}
	return ""
}

// This is not in usage.txtar, because the script has lines that are wider than a terminal.
func TestCompletionPrintsAScript(t *testing.T) {
	var out, errOut strings.Builder
	code := execute(t.Context(), []string{"completion", "bash"}, stdio{out: &out, err: &errOut})
	if code != 0 || !strings.HasPrefix(out.String(), "# bash completion") {
		t.Errorf("got exit code %d and %.40q, want 0 and a script; stderr: %s", code, out.String(), errOut.String())
	}
}
