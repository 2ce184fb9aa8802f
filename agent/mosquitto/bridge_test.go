package mosquitto

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestImportBridges(t *testing.T) {
	c, r := importFiles(t, "mosquitto.conf", `connection plant
address broker.example:8883 other.example
bridge_cafile DIR/ca.pem
remote_clientid gateway-7
remote_username me
remote_password secret
topic line/# in 1 "" plant/
topic +/state both
notifications false

connection centre
address 10.0.0.9
topic # out 1 "" site-7/

connection third
address 10.0.0.10
topic # out
`, "ca.pem", "")
	checkDifferences(t, r, "address", "remote_password", "topic", "topic", "topic")
	for _, n := range r.Notes {
		if strings.Contains(n.String(), "secret") {
			t.Errorf("a note has a password: %+v", n)
		}
	}
	if len(c.MQTT.Sources) != 1 {
		t.Fatalf("got sources %+v, want one", c.MQTT.Sources)
	}
	s := c.MQTT.Sources[0]
	if s.URL != "mqtts://broker.example:8883" || s.ClientID != "gateway-7" || s.User != "me" || !slices.Equal(s.Topics, []string{"plant/line/#", "+/state"}) || s.QoS != 1 || filepath.Base(s.TLS.CAFile) != "ca.pem" {
		t.Errorf("got source %+v, want the bridge plant", s)
	}
	if u := c.Uplink.MQTT; u.URL != "mqtt://10.0.0.9:1883" || u.Prefix != "site-7/" || u.ClientID == "" {
		t.Errorf("got uplink %+v, want the bridge centre", u)
	}
}
