package metadata

import (
	"slices"
	"testing"
)

// Names that are derived from a stream with the previous prefix are exactly those that earlier versions derived.
func TestPreviousOrphanPrefix(t *testing.T) {
	const orphan = "cistern.foreign.0000000a.mqtt"
	adopted := KeepOrphanPrefix(AdoptedName(10, 11, "mqtt"), orphan)
	retry := RetryName([]byte{1, 2}, "cistern.foreign.0000000a.cistern.0.mqtt", "mqtt")
	for _, test := range []struct{ got, want string }{
		{adopted, "cistern.foreign.0000000a-0000000b.mqtt"},
		{KeepOrphanPrefix(OrphanName(10, "mqtt"), adopted), orphan},
		{retry, "cistern.foreign.retry-0102-0000000a.mqtt"},
		{KeepOrphanPrefix(OrphanName(10, "mqtt"), "mqtt"), "cistern.orphan.0000000a.mqtt"},
		{RetryName([]byte{1, 2}, OrphanName(10, "cistern.0.mqtt"), "mqtt"), "cistern.orphan.retry-0102-0000000a.mqtt"},
	} {
		if test.got != test.want {
			t.Errorf("got %q, want %q", test.got, test.want)
		}
		if !IsOrphan(test.want) || Origin(test.want) != "mqtt" {
			t.Errorf("%s is not recognized as an orphan of mqtt", test.want)
		}
	}
	if number, previous, ok := ParseOrphanName(adopted); number != 10 || previous != "mqtt" || !ok {
		t.Errorf("ParseOrphanName(%q) = %d, %q, %t; want 10, mqtt, true", adopted, number, previous, ok)
	}
	if !IsAdopted(adopted) || IsGatewayLocal(adopted) {
		t.Errorf("%s is not recognized as adopted", adopted)
	}
	if !IsRetry(retry) {
		t.Errorf("%s is not recognized as a retry", retry)
	}
	if byAge := []string{orphan, OrphanName(0, "mqtt")}; !slices.IsSorted(byAge) {
		t.Errorf("%q do not sort by age", byAge)
	}
}
