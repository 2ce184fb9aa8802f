//go:build docs

package cli

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"cistern/agent/config"
	"cistern/gossip/base/await"
)

func TestDocs(t *testing.T) {
	t.Setenv("SOURCE_DATE_EPOCH", "1700000000")
	dir := t.TempDir()
	await.NoError(t, writeDocs(newRoot(), dir))
	read := func(name string) string {
		text, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil {
			t.Error(err)
		}
		return string(text)
	}
	var check func(*cobra.Command)
	check = func(c *cobra.Command) {
		if page := read("man1/" + strings.ReplaceAll(c.CommandPath(), " ", "-") + ".1"); c.Short == "" || !strings.Contains(page, c.Short) {
			t.Errorf("the page of %s lacks its short description %q", c.CommandPath(), c.Short)
		}
		for _, sub := range c.Commands() {
			if sub.IsAvailableCommand() {
				check(sub)
			}
		}
	}
	check(newRoot())
	if _, err := os.Stat(filepath.Join(dir, "man1/cistern-docs.1")); err == nil {
		t.Error("there is a page for the hidden command docs")
	}
	page := read("man5/cistern.toml.5")
	for line := range strings.Lines(config.Sample) {
		if key, _, isKey := strings.Cut(strings.TrimPrefix(line, "# "), " = "); isKey && !strings.Contains(page, key+" = ") {
			t.Errorf("the page of the configuration lacks the key %s", key)
		}
	}
	if out, err := exec.Command("bash", "-n", filepath.Join(dir, "bash/cistern")).CombinedOutput(); err != nil {
		t.Errorf("bash can't read its completion: %v\n%s", err, out)
	}
	for _, name := range []string{"zsh/_cistern", "fish/cistern.fish"} {
		if !strings.Contains(read(name), "cistern") {
			t.Errorf("%s has no completion for cistern", name)
		}
	}
}
