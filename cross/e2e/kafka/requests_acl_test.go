//go:build e2e && verify

package kafka

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"

	"cistern/agent/api"
	"cistern/agent/config/configdata"
	"cistern/agent/verify"
	"cistern/bridge/auth/operator"
	"cistern/cross/internal/fakekafka"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
	"cistern/gossip/transport/sitekey"
)

// cardConfig is what cross/card writes, with TLS and SCRAM. Its arguments are the file of the site key, the operator,
// two addresses for the site, and Kafka's address.
const cardConfig = `[site]
key_file = %q
operators = [%q]
bootstrap_expect = 1
mdns = false
gossip = %q
listen = %q
[uplink.kafka]
brokers = [%q]
topic = "{site}.{stream}"
[uplink.kafka.tls]
ca_file = "kafka-ca.pem"
[uplink.kafka.sasl]
mechanism = "SCRAM-SHA-512"
user = "plant"
password_file = "kafka-password"
[downlink]
topic = "cistern.commands.{site}"
allow = []
`

// A card whose Kafka user may only send records and reports is healthy. The notes say what else it needs, and it becomes
// manageable without a restart. It takes about 100 s.
func TestCardWithoutPermissionForRequests(t *testing.T) {
	t.Parallel()
	s := startSecureBroker(t)
	a := admin(t, s.Broker)
	_, err := a.AlterUserSCRAMs(await.Context(t), nil, []kadm.UpsertSCRAM{{User: "plant", Mechanism: kadm.ScramSha512, Iterations: 4096, Password: guidePassword}})
	must(t, err)
	allow := func(acl *kadm.ACLBuilder, operations ...kadm.ACLOperation) {
		_, err := a.CreateACLs(await.Context(t), acl.Allow("User:plant").ResourcePatternType(kadm.ACLPatternLiteral).Operations(operations...))
		must(t, err)
	}
	allow(kadm.NewACLs().Topics("plant.mqtt"), kadm.OpCreate, kadm.OpWrite, kadm.OpRead, kadm.OpDescribeConfigs)
	allow(kadm.NewACLs().Topics("cistern.status"), kadm.OpCreate, kadm.OpWrite)

	dir := t.TempDir()
	keyFile, operatorFile, workstation := filepath.Join(dir, "site.key"), filepath.Join(dir, "operator.key"), filepath.Join(dir, "workstation.toml")
	key, err := sitekey.Generate()
	must(t, err)
	must(t, os.WriteFile(keyFile, key.Line(), 0o600))
	owner, err := operator.LoadOrCreate(operatorFile)
	must(t, err)
	must(t, os.WriteFile(workstation, fmt.Appendf(nil, "[uplink.kafka]\nbrokers = [%q]\ntopic = '{site}.{stream}'\n", s.Addr()), 0o600))
	g, ledger := s.startGateway(t, fmt.Sprintf(cardConfig, keyFile, owner.Public(), freeAddress(t), freeAddress(t), s.secure), guidePassword)

	s.runScripts(t, awaitCure(t, g, "can't be managed through Kafka", func() {
		expectCheck(t, g, false, `(?s)note +topic plant.cistern-receipts.*note +topic cistern.commands.plant.*note +command group.*Guarantee: exactly-once`)
	}), "kafka-acls.sh")
	must(t, g.AwaitStatus(await.Context(t), func(d *api.Document) bool { return d.Downlink.Reading }))
	s.runScripts(t, awaitCure(t, g, "does not keep the site's offset", func() {}), "kafka-acls.sh")

	// Its receipt can't be drained, which must not fail the health check.
	p, err := rig.Start(nil, programs.Cistern, "config", "set", "mqtt.max_connections=900", "--via-kafka", "--wait", "0", "--site", rig.CommandSite,
		"--config", workstation, "--key-file", keyFile, "--operator-key", operatorFile)
	must(t, err)
	<-p.Exited()
	must(t, p.Interrupt()) // only checks the exit status
	must(t, g.AwaitStatus(await.Context(t), func(d *api.Document) bool {
		return d.SiteConfig != nil && slices.ContainsFunc(d.SiteConfig.Changes, func(o configdata.Outcome) bool { return o.State == configdata.Committed })
	}))
	awaitCure(t, g, "get no receipt", func() {
		var r verify.Result
		if !await.Until(func() bool {
			r, err = programs.Verify(t.Context(), "--brokers", s.Addr())
			return err == nil && r.Outcome == verify.Complete && r.Sites[0].Records == ledger.Tally().Acked
		}) {
			t.Errorf("cistern verify: got %+v, %v; want all %d records", r, err, ledger.Tally().Acked)
		}
	})

	allow(kadm.NewACLs().Topics("plant.cistern-receipts"), kadm.OpCreate, kadm.OpWrite, kadm.OpRead, kadm.OpDescribeConfigs)
	await.True(t, func() bool {
		n, err := fakekafka.NewReader(s.Addr()).Count(t.Context(), "plant.cistern-receipts")
		return err == nil && n > 0
	}, "a receipt upstream")
	must(t, g.AwaitStatus(await.Context(t), func(d *api.Document) bool { return !strings.Contains(fmt.Sprint(d.Health), "no permission") }))
}

// awaitCure waits for a note that contains text, checks that the gateway is healthy and drained, and calls meanwhile. It
// returns the note's command, in the form that runScripts takes.
func awaitCure(t *testing.T, g *rig.Gateway, text string, meanwhile func()) string {
	t.Helper()
	var note api.ActiveWarning
	must(t, g.AwaitStatus(await.Context(t), func(d *api.Document) bool {
		i := slices.IndexFunc(d.Health, func(w api.ActiveWarning) bool { return strings.Contains(w.Detail, text) })
		if i >= 0 {
			note = d.Health[i]
		}
		return i >= 0
	}))
	must(t, g.AwaitGreen(await.Context(t)))
	must(t, g.AwaitDrained(await.Context(t), nil))
	meanwhile()
	command := regexp.MustCompile("`kafka-acls.sh --bootstrap-server \\S+ ([^`]*)`").FindStringSubmatch(note.Detail)
	if command == nil || len(note.Detail) > api.MaxReportDetail {
		t.Fatalf("got the note %q, want one with a command, and that fits in a report", note.Detail)
	}
	return "$ kafka-acls.sh $ADMIN " + command[1]
}
