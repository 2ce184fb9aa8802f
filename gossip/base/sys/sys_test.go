//go:build unix

package sys

import (
	"os/exec"
	"testing"
)

func TestShellQuote(t *testing.T) {
	for _, text := range []string{"/etc/cistern/site.key", "", "a b", "it's; $(id) `id` \"*\"\n\\"} {
		if got, err := exec.Command("sh", "-c", "printf '%s|' "+ShellQuote(text)).Output(); err != nil || string(got) != text+"|" {
			t.Errorf("%q: the shell got %q, %v", text, got, err)
		}
	}
}
