//go:build e2e

package uplink

import (
	"fmt"
	"os/exec"
	"testing"

	mqtt "github.com/eclipse/paho.mqtt.golang"

	"cistern/bridge/mqtt/mosquittotest"
	"cistern/gossip/base/await"
)

// The options in uplink.mqtt produce a working sink, tested against Mosquitto.
func TestMQTTUplink(t *testing.T) {
	dir := t.TempDir()
	if out, err := exec.Command("mosquitto_passwd", "-b", "-c", dir+"/users", "cistern", "s3cret").CombinedOutput(); err != nil {
		t.Skipf("mosquitto_passwd: %v %s", err, out)
	}
	address := mosquittotest.Start(t, "allow_anonymous false\npassword_file "+dir+"/users").Address
	received := make(chan string, 1)
	c := mqtt.NewClient(mqtt.NewClientOptions().AddBroker("tcp://" + address).SetUsername("cistern").SetPassword("s3cret").SetAutoReconnect(false))
	await.True(t, func() bool { token := c.Connect(); token.Wait(); return token.Error() == nil }, "the broker")
	defer c.Disconnect(0)
	c.Subscribe("upstream/#", 1, func(_ mqtt.Client, m mqtt.Message) { received <- m.Topic() + " " + string(m.Payload()) }).Wait()
	a := open(t, fmt.Sprintf("[[stream]]\nname = 'mqtt'\n[uplink.mqtt]\nurl = 'mqtt://%s'\nuser = 'cistern'\npassword_file = %q\nprefix = 'upstream/'\n", address, secretFile(t, "s3cret")))
	a.drainRecord(t)
	if got := await.Value(t, received, "the record"); got != "upstream/plant/t 21.5" {
		t.Errorf("got %q, want topic upstream/plant/t and value 21.5", got)
	}
}
