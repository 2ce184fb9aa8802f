package main

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"cistern/agent/config"
	"cistern/agent/config/configdata"
	"cistern/agent/health/digest"
	"cistern/bridge/auth/certs"
	"cistern/cross/internal/apachekafka"
	"cistern/cross/internal/rig"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

const (
	cardPassword = "password"
	// cardSettleTime outlasts connections.max.idle.ms, after which Kafka closes the connection of the first reading.
	cardSettleTime = 10*time.Minute + settleTime
	// cardSpan is a multiple of the intervals of reports and of metadata requests.
	cardSpan = 10 * time.Minute
)

// secureListener is the broker's listener with TLS and SCRAM, which a site that is made by cross/card uses.
type secureListener struct {
	address, advertised string // as in kafkaUpstream
	certFile            string
}

// open returns the broker's properties for the listener. plain has its other listeners.
func (l *secureListener) open(dir, plain, plainAdvertised string) (map[string]string, error) {
	port, portErr := rig.FreePort()
	address, addressErr := rig.FreeAddress()
	*l = secureListener{address, fmt.Sprint(rig.RadioHost, ":", port), filepath.Join(dir, "kafka.pem")}
	keyFile := filepath.Join(dir, "kafka.key")
	certErr := certs.Request{CommonName: "kafka", Hosts: []string{rig.RadioHost}}.Issue(l.certFile, keyFile)
	properties, err := apachekafka.Keystore(l.certFile, keyFile)
	properties["listeners"] = plain + ",SECURE://" + l.address
	properties["advertised.listeners"] = "PLAINTEXT://" + plainAdvertised + ",SECURE://" + l.advertised
	properties["listener.security.protocol.map"] = "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SECURE:SASL_SSL"
	properties["sasl.enabled.mechanisms"] = "SCRAM-SHA-512"
	properties["listener.name.secure.scram-sha-512.sasl.jaas.config"] = "org.apache.kafka.common.security.scram.ScramLoginModule required;"
	properties["authorizer.class.name"] = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
	properties["allow.everyone.if.no.acl.found"] = "true"
	properties["super.users"] = "User:ANONYMOUS"
	return properties, errors.Join(portErr, addressErr, certErr, err)
}

// prepareCard creates the Kafka user of the cell's site, and returns what its config has besides the defaults.
func (c *radioCell) prepareCard(ctx context.Context) (string, error) {
	client, err := c.plan.kafka.client()
	if err != nil {
		return "", err
	}
	defer client.Close()
	admin := kadm.NewClient(client)
	user := kadm.UpsertSCRAM{User: c.siteName, Mechanism: kadm.ScramSha512, Iterations: 4096, Password: cardPassword}
	if _, err := admin.AlterUserSCRAMs(ctx, nil, []kadm.UpsertSCRAM{user}); err != nil {
		return "", err
	}
	down := config.Downlink{Topic: config.DefaultCommandTopic}
	if c.sender == deniedCard {
		acl := kadm.NewACLs().Deny("User:" + c.siteName).DenyHosts("*").Topics(down.TopicOf(c.siteName)).ResourcePatternType(kadm.ACLPatternLiteral).Operations(kadm.OpAll)
		if _, err := admin.CreateACLs(ctx, acl); err != nil {
			return "", err
		}
	}
	passwordFile := filepath.Join(c.dir, "password")
	const text = "[uplink.kafka.tls]\nca_file = %q\n[uplink.kafka.sasl]\nmechanism = 'SCRAM-SHA-512'\nuser = %q\npassword_file = %q\n[downlink]\ntopic = %q\n"
	return fmt.Sprintf(text, c.plan.kafka.secure.certFile, c.siteName, passwordFile, down.Topic), os.WriteFile(passwordFile, []byte(cardPassword), 0o600)
}

// outcomesPerSecond returns the bytes per second that a full history of changes adds to the gateway's reports. They are
// computed from its report, since eight rollouts would take longer than the measurement.
func (c *radioCell) outcomesPerSecond(ctx context.Context) (float64, error) {
	d, err := c.site.Gateway.Status(ctx)
	if err != nil {
		return 0, err
	}
	every := config.Default().Status.Report
	r := digest.NewReport(d, every)
	without, withoutErr := compressedSize(r)
	outcome := func(kind string, i int) configdata.Outcome {
		sum := sha256.Sum256(fmt.Append(nil, kind, i))
		revision := time.Now().Unix() - int64(sum[3])*86_399
		return configdata.Outcome{Revision: revision, Label: fmt.Sprintf("%s-%x", kind, sum[:3]), State: configdata.Committed}
	}
	for i := range configdata.MaxOutcomes {
		r.Changes = append(r.Changes, outcome("routes", i))
		r.UserChanges = append(r.UserChanges, outcome("users", i))
	}
	with, withErr := compressedSize(r)
	return float64(with-without) / every.Seconds(), errors.Join(withoutErr, withErr)
}

// compressedSize returns the size of the batch in which a gateway sends a report.
func compressedSize(report any) (int, error) {
	value, jsonErr := json.Marshal(report)
	builder := batch.NewBuilder(metadata.CodecGzip)
	_, appendErr := builder.Append(&batch.Record{Value: value})
	b, err := builder.AppendTo(nil, batch.NoProducer)
	return len(b), errors.Join(jsonErr, appendErr, err)
}

// idleCard is like idle, for a site that has had changes.
func (c *radioCell) idleCard(ctx context.Context) (radioResult, error) {
	perSecond, _, err := c.bill(ctx, 0, cardSettleTime, cardSpan)
	if err != nil {
		return radioResult{}, err
	}
	outcomes, err := c.outcomesPerSecond(ctx)
	total := monthlyMB(perSecond + outcomes)
	return radioResult{figure: total, columns: []any{tenths(monthlyMB(perSecond)), tenths(total)}}, err
}
