//go:build e2e

package cli

import (
	"fmt"
	"strings"
	"testing"

	mqtt "github.com/eclipse/paho.mqtt.golang"

	"cistern/gossip/base/await"
)

// startWithDownlink starts a new upstream, and a gateway of the site plant-7 that reads commands from it. more is
// appended to its config.
func (g *realGateway) startWithDownlink(more string) {
	g.Helper()
	g.write("cistern.toml", "[gateway]\nsite = 'plant-7'\n"+listener+"[status]\nhttp = ''\nreport = '1s'\n[uplink]\nenvelope = true\n"+
		"[downlink]\ntopic = 'cistern.commands.{site}'\nallow = ['+/set']\n"+fmt.Sprintf("[uplink.kafka]\nbrokers = [%q]\n", startUpstream(g))+more)
	g.start()
	await.True(g, func() bool { return strings.Contains(g.try("status --json").stdout, `"reading": true`) }, "the gateway to read commands")
}

func TestSend(t *testing.T) {
	t.Parallel()
	g := newGateway(t)
	g.startWithDownlink("")
	got := make(chan string, 10)
	press := mqtt.NewClient(g.clientOptions("press-7"))
	g.mustRespond(press.Connect())
	defer press.Disconnect(0)
	g.mustRespond(press.Subscribe("press-7/set", 1, func(_ mqtt.Client, m mqtt.Message) { got <- string(m.Payload()) }))

	const send = "send --config cistern.toml "
	g.run(send + "press-7/set 1 --wait 0").wantStdout(`\Ain Kafka for plant-7, with the id \w{16}\n\z`).wantStderr(`\A\z`)
	g.stdin = "from stdin"
	g.run(send + "press-7/set - --device press-7").wantStdout(`\Apending at plant-7 [-\d: ]+\ndelivered to press-7 [-\d: ]+\n\z`).wantStderr(`\A\z`)
	g.try(send + "press-7/set 3 --qos 0 --json").wantExit(exitUnknown).
		wantStdout(`^{"id":"\w+","site":"plant-7","topic":"press-7/set","state":"unknown","client":"press-7",.*}\n\z`).
		wantStderr(`\Acistern: it is unknown .*QoS 0`)
	for _, want := range []string{"1", "from stdin", "3"} {
		if payload := await.Value(t, got, "command %s", want); payload != want {
			t.Errorf("the device got %q, want %q", payload, want)
		}
	}
	g.try(send+"door/open", "").wantExit(exitRejected).wantStdout(`\Arejected at plant-7 `).
		wantStderr(`\Anote: allow .*\ncistern: the command is rejected: its topic matches no filter`)
	g.try(send+"--site plant a/set", "").wantExit(exitFailed).
		wantStderr(`no topic "cistern.commands.plant" for the commands of site "plant"\nhint: check --site`)
	g.stop()
	g.try(send+"--wait 1ms --expiry 1h a/set", "").wantExit(exitPending).wantNoStdout(".").
		wantStderr(`\Acistern: no receipt yet: the command stays in Kafka until plant-7 fetches it\nhint: .* expires 1h0m after`)
}
