package cli

import (
	"strings"
	"testing"

	"github.com/spf13/cobra"
)

func TestPasswordFromWindows(t *testing.T) {
	for input, want := range map[string]string{
		"pw\n":                           "pw",
		"\ufeffpw\r\n":                   "pw",
		"\xff\xfep\x00w\x00\r\x00\n\x00": "pw",
		"p\x00w\x00\r\x00\n\x00":         "", // an error
	} {
		var c cobra.Command
		c.SetIn(strings.NewReader(input))
		if got, err := inputPassword(&c, ""); got != want || (err != nil) != (want == "") {
			t.Errorf("%q: got %q and %v, want %q", input, got, err, want)
		}
	}
}
