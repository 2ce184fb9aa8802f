package desk

import (
	"errors"
	"syscall"
	"testing"

	paho "github.com/eclipse/paho.mqtt.golang"

	"cistern/agent/config"
	"cistern/bridge/downlink"
	"cistern/bridge/mqtt/mosquittotest"
	"cistern/gossip/await"
)

// A receipt arrives while the desk has no connection. If the broker loses the session, the desk says so.
func TestReceiptsOutlastTheConnection(t *testing.T) {
	broker, ctx := mosquittotest.Start(t, ""), await.Context(t)
	c := config.Default()
	c.Gateway.Site, c.Downlink.Topic, c.Uplink.MQTT.URL, c.Uplink.MQTT.Prefix = "p7", "orders", "mqtt://"+broker.Address, "up/p7/"
	centre, err := Open(&c)
	await.NoError(t, err)
	defer centre.Close()
	await.NoError(t, centre.Watch(ctx, "1"))
	centre.(*mqttCentre).link.Close()

	site := paho.NewClient(paho.NewClientOptions().AddBroker("tcp://" + broker.Address))
	await.Value(t, site.Connect().Done(), "the connection")
	await.Value(t, site.Publish("up/p7/"+downlink.ReceiptKey("p7", "1"), 1, false, `{"id":"1","state":"taken"}`).Done(), "the PUBACK")
	site.Disconnect(0)
	if r, err := centre.Receipt(ctx); err != nil || r.State != downlink.Taken {
		t.Fatalf("got %+v, %v; want the receipt", r, err)
	}

	broker.Stop(syscall.SIGKILL)
	broker.Restart()
	if _, err := centre.Receipt(ctx); !errors.Is(err, errSessionLost) {
		t.Errorf("got %v, want %v", err, errSessionLost)
	}
}
