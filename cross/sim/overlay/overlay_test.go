package overlay

import (
	"strings"
	"testing"
)

// A Go that the edits don't fit is refused, since its runs would silently depend on chance.
func TestUnsupportedGo(t *testing.T) {
	for goVersion, want := range map[string]string{
		"go1.99.0":         "only " + supportedGo + " is supported",
		supportedGo + ".1": "nothing in runtime/synctest.go matches",
	} {
		s := sources{standard: t.TempDir(), edited: map[string][]byte{}}
		if err := s.editStandardLibrary(goVersion); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", goVersion, err, want)
		}
	}
}
