package kafkasink

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"cistern/bridge/drain/preflight"
	"cistern/bridge/kafka"
	"cistern/gossip/base/human"
)

// checkParallelism limits how many connections Check opens at a time. On a satellite link, more concurrent
// TLS handshakes would not complete within kafka.DefaultDialTimeout.
const checkParallelism = 8

// Needs lists the resources that a gateway uses in the cluster.
type Needs struct {
	Streams      []string       // one drained stream for each topic
	StatusTopic  string         // for Post; empty if the gateway sends no reports
	Commands     kafka.NewTopic // Name is empty if the gateway reads no commands
	CommandGroup string
	// RequestsOnly means that the commands can only be admin requests. What they lack is then only a note, and Streams
	// must omit their receipts.
	RequestsOnly bool
	ViaProxy     bool // Config.Client.Dial uses a proxy
	LiveFirst    bool // the drain uses drain.OrderLiveFirst
}

// Check tests everything that a gateway needs from the cluster. It opens its own connections, so Run does not
// have to be running, and it neither writes nor creates anything. If ctx is canceled, it returns promptly
// with the findings so far.
func (s *Sink) Check(ctx context.Context, needs Needs) preflight.Report {
	c := &checker{sink: s, needs: needs, probes: map[string]*probe{}}
	cluster, findings := c.checkBootstrap(ctx)
	if cluster == nil {
		return preflight.Report{Findings: findings, Guarantee: preflight.Unreachable}
	}
	c.cluster = cluster.ID
	brokers := c.checkBrokers(ctx, cluster)
	findings = append(findings, brokers...)
	c.blocked = preflight.Worst(brokers) == preflight.Failed

	c.client = kafka.New(c.reachableOnly())
	defer c.client.Close()
	_, err := c.client.Metadata(ctx)
	if err == nil {
		c.versions, err = c.client.Versions(ctx)
	}
	if err != nil {
		return preflight.Report{Findings: append(findings, c.requestFailed("cluster", err, "")), Guarantee: preflight.Unreachable, Advertised: c.advertised}
	}
	c.choice = selectMode(s.cfg.Mode, c.versions)
	findings = slices.Concat(findings, c.checkTopics(ctx), c.checkProducerIDs(ctx), c.checkGroups(ctx))
	return preflight.Report{Findings: findings, Guarantee: c.guarantee(), Advertised: c.advertised}
}

// checker holds the state of one call to Check.
type checker struct {
	sink   *Sink
	needs  Needs
	probes map[string]*probe // by address

	cluster    string   // its ID
	advertised []string // the brokers' addresses

	client   *kafka.Client
	versions map[kmsg.Key]int16
	choice   choice

	blocked   bool         // some records can't be delivered
	caveats   []string     // sentences that qualify the guarantee
	restamped human.Groups // topics, grouped by which of their records get new timestamps
}

// probe is the result of connecting to one address.
type probe struct {
	passed    []preflight.Finding
	failure   *preflight.Finding // nil if the fields below are set
	cluster   *kafka.Cluster
	roundTrip time.Duration
}

// probeAll probes each address that is not in c.probes yet.
func (c *checker) probeAll(ctx context.Context, addresses []string) {
	var group errgroup.Group
	group.SetLimit(checkParallelism)
	for _, address := range addresses {
		if c.probes[address] != nil {
			continue
		}
		p := new(probe)
		c.probes[address] = p
		group.Go(func() error { *p = c.probe(ctx, address); return nil })
	}
	_ = group.Wait() // the goroutines never return an error
}

func (c *checker) probe(ctx context.Context, address string) (p probe) {
	if ctx.Err() != nil {
		return probe{failure: &preflight.Finding{Result: preflight.Unknown, Subject: preflight.Connection, Text: "not tried within the time limit"}}
	}
	trace := &preflight.Trace{Section: "uplink.kafka", ViaProxy: c.needs.ViaProxy}
	cfg := c.sink.cfg.Client
	cfg.Dial = trace.Dial(cfg.Dial)
	cfg.TLS = trace.TLS(cfg.TLS)
	client := kafka.New(cfg)
	defer client.Close()
	var err error
	if p.cluster, p.roundTrip, err = client.Probe(ctx, address); err != nil {
		p.failure = trace.Failure(err, failedStep(err), c.connectFix(err))
	}
	p.passed = trace.Passed(p.failure)
	return p
}

// failedStep returns the connection setup step at which err occurred.
func failedStep(err error) string {
	switch {
	case errors.Is(err, kafka.ErrTLS):
		return preflight.TLS
	case errors.Is(err, kafka.ErrAuth), errors.Is(err, io.ErrUnexpectedEOF): // Kafka closes the connection of an unauthenticated client
		return preflight.Authentication
	}
	return preflight.Connection
}

// connectFix returns the hint that the status would show for a failed connection, or "" if there is none.
func (c *checker) connectFix(err error) string {
	switch fix := c.sink.connectHint(err); {
	case fix != "":
		return fix
	case errors.Is(err, kafka.ErrAuth):
		return "correct [uplink.kafka.sasl]"
	case errors.Is(err, kafka.ErrProtocol):
		return "this server does not seem to be Kafka: check that the port is that of a broker, and not of a web console"
	case errors.Is(err, kafka.ErrTooOld):
		return "check that this is the port of a broker, and not of a KRaft controller; if it is a broker, upgrade Kafka"
	}
	return ""
}

// checkBootstrap connects to the configured addresses. cluster is nil if none of them works.
func (c *checker) checkBootstrap(ctx context.Context) (cluster *kafka.Cluster, findings []preflight.Finding) {
	addresses := c.sink.cfg.Client.Brokers
	c.probeAll(ctx, addresses)
	working := slices.IndexFunc(addresses, func(a string) bool { return c.probes[a].failure == nil })
	if working < 0 {
		findings = c.probes[addresses[0]].passed
		for _, address := range addresses {
			findings = append(findings, *c.probes[address].failure)
		}
		return nil, findings
	}
	first := c.probes[addresses[working]]
	user, _ := c.sink.cfg.Client.Principal()
	findings = append(first.passed, preflight.Finding{Subject: preflight.Authentication, Text: "accepts " + user}, preflight.RoundTrip(first.roundTrip))
	for _, address := range addresses {
		switch p := c.probes[address]; {
		case p.failure != nil:
			f := *p.failure
			f.Result = min(f.Result, preflight.Warning) // one address is enough
			findings = append(findings, f)
		case p.cluster.ID != first.cluster.ID:
			c.blocked = true
			findings = append(findings, preflight.Finding{Result: preflight.Failed, Subject: "cluster",
				Text: fmt.Sprintf("%s and %s belong to different clusters", addresses[working], address),
				Fix:  "list the addresses of only one cluster as brokers in [uplink.kafka]"})
		}
	}
	return first.cluster, findings
}

// checkBrokers connects to each broker at its advertised address, since any of them may become a partition
// leader.
func (c *checker) checkBrokers(ctx context.Context, cluster *kafka.Cluster) (findings []preflight.Finding) {
	brokers := slices.SortedFunc(slices.Values(cluster.Brokers), func(a, b kafka.Broker) int { return int(a.Node) - int(b.Node) })
	for _, b := range brokers {
		c.advertised = append(c.advertised, b.Addr)
	}
	c.probeAll(ctx, c.advertised)
	for _, b := range brokers {
		p := c.probes[b.Addr]
		f := preflight.Finding{Text: b.Addr + ", " + preflight.Milliseconds(p.roundTrip)}
		switch {
		case p.failure != nil:
			f = *p.failure
			unreachable := f.Subject == preflight.DNS || f.Subject == preflight.Connection
			if unreachable && f.Result == preflight.Failed {
				f.Text = fmt.Sprintf("can't be reached at its advertised address %s: %s", b.Addr, f.Text)
				f.Fix = "let the gateway resolve and reach that address (DNS, firewall, proxy), or correct the broker's advertised.listeners"
			}
		case p.cluster.ID != cluster.ID:
			f = preflight.Finding{Result: preflight.Failed, Text: "its advertised address " + b.Addr + " leads to another cluster from here",
				Fix: "correct the broker's advertised.listeners"}
		}
		f.Subject = fmt.Sprintf("broker %d", b.Node)
		findings = append(findings, f)
	}
	return findings
}

// reachableOnly returns a client config that fails immediately for addresses whose probe has failed, instead
// of waiting for them again.
func (c *checker) reachableOnly() kafka.Config {
	cfg := c.sink.cfg.Client
	dial := cfg.Dial
	if dial == nil {
		dial = new(net.Dialer).DialContext
	}
	cfg.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
		if p := c.probes[address]; p != nil && p.failure != nil {
			return nil, errors.New("it can't be reached")
		}
		return dial(ctx, network, address)
	}
	return cfg
}

// requestFailed returns the finding for a failed request, with the same hint that the drain would give. topic
// may be empty.
func (c *checker) requestFailed(subject string, err error, topic string) preflight.Finding {
	f := preflight.Finding{Result: preflight.Failed, Subject: subject, Text: human.OneLine(err.Error()),
		Fix: "check the link and the brokers' logs, and run the check again"}
	info := requestInfo{topic: topic, blameIDs: c.choice.mode != ModeAtLeastOnce}
	if a, ok := info.hint(err); ok {
		f.Text = c.sink.expandHint(a.problem, info)
		f.Fix = c.sink.expandHint(a.fix, info)
	}
	return f
}

// allowCommand returns the command that grants operations on a resource. The resource is given as
// kafka-acls.sh flags.
func (c *checker) allowCommand(resource string, operations ...string) string {
	command := c.sink.expandHint(allowCmd, requestInfo{}) + "--operation " + strings.Join(operations, " --operation ") + " " + resource + "`"
	return c.sink.cfg.Client.PermissionHint(command)
}

// checkProducerIDs checks the IdempotentWrite permission. Since Kafka 2.8, which also introduced
// DescribeProducers, Write on a topic is sufficient (KIP-679).
func (c *checker) checkProducerIDs(ctx context.Context) []preflight.Finding {
	_, isRecent := c.versions[kmsg.DescribeProducers]
	if isRecent || c.blocked || c.choice.mode != ModeSequence {
		return nil
	}
	if _, _, err := c.client.InitProducerID(ctx); errors.Is(err, kerr.ClusterAuthorizationFailed) {
		c.blocked = true
		return []preflight.Finding{c.requestFailed("producer id", err, "")}
	}
	return nil
}

// checkGroups checks the permissions on the consumer groups that store the leases and the command offsets.
func (c *checker) checkGroups(ctx context.Context) (findings []preflight.Finding) {
	if c.choice.mode == ModeSequence {
		f := c.checkGroup(ctx, groupPrefix+"flow/0", "lease groups", "records of a long outage arrive twice if two gateways drain them")
		switch f.Result {
		case preflight.Warning:
			c.caveats = append(c.caveats, "Without leases, records of a long outage arrive twice if two gateways drain them.")
		case preflight.Unknown:
			c.caveats = append(c.caveats, unknownCaveat)
		}
		findings = append(findings, f)
	}
	if c.needs.Commands.Name != "" {
		f := c.checkGroup(ctx, c.needs.CommandGroup, "command group", "a disk that is restored from an image may repeat commands")
		if c.needs.RequestsOnly {
			f = f.AsNote()
		}
		findings = append(findings, f)
	}
	return findings
}

// checkGroup checks the permission on a group whose name starts with groupPrefix. effect describes what
// happens without it.
func (c *checker) checkGroup(ctx context.Context, group, subject, effect string) preflight.Finding {
	switch err := c.client.CheckGroup(ctx, group); {
	case err == nil:
		return preflight.Finding{Subject: subject, Text: "allows Read"}
	case errors.Is(err, kerr.GroupAuthorizationFailed):
		return preflight.Finding{Result: preflight.Warning, Subject: subject, Text: "Read is not allowed, so " + effect,
			Fix: c.allowCommand("--group "+groupPrefix+" --resource-pattern-type prefixed", "Read")}
	default:
		return preflight.Finding{Result: preflight.Unknown, Subject: subject, Text: "whether Read is allowed: " + human.OneLine(err.Error())}
	}
}

const unknownCaveat = "This assumes that everything marked as unknown above is fine."

// guarantee returns the text for preflight.Report.Guarantee.
func (c *checker) guarantee() string {
	var text string
	order := "ordered per partition"
	if c.needs.LiveFirst {
		order = "not ordered"
		c.caveats = slices.Insert(c.caveats, 0, preflight.LiveFirst)
	}
	switch {
	case c.blocked:
		return "none until the failures above are fixed. Records that can't be delivered wait on disk."
	case c.choice.mode == ModeAtLeastOnce:
		text = fmt.Sprintf("at-least-once, %s (%s). Consumers can drop duplicates by the header cistern.id.", order, c.choice.reason)
	case c.choice.tooOld != "":
		text = fmt.Sprintf("at-least-once, %s (%s).", order, c.choice.tooOld)
	case slices.Contains(c.caveats, noReadCaveat):
		text = "at-least-once, " + order + "."
	default:
		text = "exactly-once, " + order + "."
	}
	for i, caveat := range c.caveats {
		if slices.Index(c.caveats, caveat) == i {
			text += " " + caveat
		}
	}
	if caveat := c.timestampsCaveat(); caveat != "" {
		text += " " + caveat
	}
	return text
}
