//go:build verify

package clients

import (
	"net"
	"testing"

	paho "github.com/eclipse/paho.mqtt.golang"
	"github.com/eclipse/paho.mqtt.golang/packets"
)

// MQTT forbids resending a PUBLISH after its PUBREL, but paho for Go does. If this test fails, the library has been fixed:
// remove its exception from client.exception and from docs/reference/mqtt.md.
func TestPahoResendsAfterPubrel(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	accept := func() net.Conn {
		conn, err := listener.Accept()
		if err != nil {
			t.Fatal(err)
		}
		expect[*packets.ConnectPacket](t, conn)
		conn.Write([]byte{packets.Connack << 4, 2, 1, 0}) // the session is present
		return conn
	}
	device := paho.NewClient(paho.NewClientOptions().AddBroker(listener.Addr().String()).SetClientID("device").SetCleanSession(false))
	connected := device.Connect()
	first := accept()
	connected.Wait()

	device.Publish("topic", 2, false, "reading")
	id := expect[*packets.PublishPacket](t, first).MessageID
	first.Write([]byte{packets.Pubrec << 4, 2, byte(id >> 8), byte(id)})
	expect[*packets.PubrelPacket](t, first)
	first.Close()

	second := accept()
	defer second.Close()
	defer device.Disconnect(0)
	expect[*packets.PublishPacket](t, second)
}

func expect[P packets.ControlPacket](t *testing.T, conn net.Conn) P {
	t.Helper()
	got, err := packets.ReadPacket(conn)
	p, ok := got.(P)
	if !ok {
		t.Fatalf("got %v, %v; want a %T", got, err, p)
	}
	return p
}
