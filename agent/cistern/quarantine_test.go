package main

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/gossip/await"
)

// An operator sees the records that the centre refuses, also after a kill, and deletes them.
func TestQuarantineCommands(t *testing.T) {
	address := startCentre(t)
	client, err := kgo.NewClient(kgo.SeedBrokers(address))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	limit := []kadm.AlterConfig{{Name: "max.message.bytes", Value: new("10")}}
	if _, err := kadm.NewClient(client).AlterTopicConfigs(await.Context(t), limit, "mqtt"); err != nil {
		t.Fatal(err)
	}
	s := newScript(t)
	s.write("up.toml", listener+uplinkTo(address))
	s.run("quarantine", `start --config up.toml
publish a/b one
publish a/c two
cistern drain --until-empty
kill
start --config up.toml
cistern drain --until-empty
cistern tail a/c --stream cistern.quarantine --from beginning --follow=false
stdout '  a/c  refused: mqtt/0: MESSAGE_TOO_LARGE: .*  two$'
! stdout a/b
! cistern drain skip cistern.quarantine --to 1 --yes
exit 2
cistern drain skip cistern.quarantine --to end --yes
stdout '^deleted 2 quarantined records$'
cistern status
! stdout QUARANTINED
cistern drain retry
stdout '^there are no quarantined records$'
`)
}
