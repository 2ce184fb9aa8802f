package cli

import (
	"fmt"
	"strings"
	"testing"
)

func TestCheckImport(t *testing.T) {
	for text, want := range map[string]string{
		"mqtt.max_packet_bytes = 1":      "max_packet_bytes",
		"mqtt.password_file = 'nowhere'": "nowhere",
	} {
		if err := checkImport(text); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want an error about %s", text, err, want)
		}
	}
}
