package access

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestExposedFileHint checks that the hint suggests chmod if the gateway's user owns the file. Otherwise
// chmod would lock the gateway out, so the hint suggests a copy.
func TestExposedFileHint(t *testing.T) {
	users := filepath.Join(t.TempDir(), "users")
	if err := os.WriteFile(users, nil, 0o644); err != nil {
		t.Fatal(err)
	}
	for uid, hint := range map[int]string{os.Getuid(): "chmod 600 " + users, os.Getuid() + 1: "give the gateway a copy"} {
		if got := exposed(users, "try", uid); !strings.Contains(got, hint) {
			t.Errorf("gateway as user %d: got %q, want %q", uid, got, hint)
		}
	}
}
