//go:build e2e

package mosquitto

import (
	"testing"

	"cistern/bridge/mqtt/mosquittotest"
)

func TestMosquittoRejectsTheSameLines(t *testing.T) {
	for lines, value := range syntaxTests {
		if err := mosquittotest.Try(t, lines); (err == nil) != (value != "") {
			t.Errorf("%q: Mosquitto says %v, the importer has the value %q", lines, err, value)
		}
	}
}
