package rollout

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"time"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/bridge/problem"
	"cistern/bridge/status"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/human"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
)

const (
	// applyTime is how long a gateway needs to pick up a new ACL. Records that arrive sooner prove nothing.
	applyTime = 2 * time.Second
	// watchTime is how long the check then watches for rejections, if the site had clients or traffic.
	watchTime = 3 * time.Second
	// probeTime is how long Observe waits for another record, to distinguish newly started steady traffic
	// from a single message.
	probeTime = 2 * time.Second
	// maxLinger is the longest uplink.linger for which the check waits for records to reach the upstream.
	maxLinger = 30 * time.Second
	// deadLetterAge is how recent a dead letter must be to show that the upstream is still rejecting records.
	deadLetterAge = 10 * time.Minute
)

// Flow describes the traffic through a site, from its devices to its upstream, before a change. A rollout's
// health check uses it as the baseline: see [HealthCheck]. The zero Flow imposes no requirements.
//
// Its JSON is stored as a rollout's baseline.
type Flow struct {
	Clients         map[string]int64 `json:"clients,omitempty"` // connected MQTT clients, by the port of their listener
	HasKafkaClients bool             `json:"kafka_clients,omitempty"`
	IdleBridges     []string         `json:"idle_bridges,omitempty"` // the bridges that were not connected
	HasBridges      bool             `json:"has_bridges,omitempty"`  // at least one was connected
	Rejected        []string         `json:"rejected,omitempty"`     // clients and topics whose messages or subscriptions were rejected
	Traffic         api.Traffic      `json:"traffic,omitzero"`
	ChangesACL      bool             `json:"changes_acl,omitempty"` // if false, ACL denials are not blamed on the change
	Limited         bool             `json:"limited,omitempty"`     // a limit kept devices from connecting

	Uplinks       int      `json:"uplinks,omitempty"`      // gateways that were connected to the upstream
	Stuck         []string `json:"stuck,omitempty"`        // partitions that were not drained although Uplinks is not 0
	DeadLetters   int64    `json:"dead_letters,omitempty"` // records in the dead-letter queue; -1 if it was growing
	ReadsCommands bool     `json:"commands,omitempty"`
}

// withoutClients returns f without its requirements on clients and their traffic.
func (f Flow) withoutClients() Flow {
	f.Clients = nil
	f.HasKafkaClients = false
	f.Traffic = api.Traffic{}
	return f
}

// Observe measures the site's current traffic. It takes a few seconds.
func (g *Gateway) Observe(ctx context.Context) Flow {
	first := siteState(g.monitor.Documents(ctx))
	flow := first.flow()
	if (flow.Traffic.Stored != api.Sporadic && flow.Traffic.Drained != api.Sporadic) || retry.Sleep(ctx, probeTime) != nil {
		return flow
	}
	second := siteState(g.monitor.Documents(ctx))
	flow = second.flow()
	stored, drained := second.grownSince(first.partitions())
	if stored {
		flow.Traffic.Stored = api.Steady
	}
	if drained {
		flow.Traffic.Drained = api.Steady
	}
	return flow
}

// checkTopics is the part of the health check that can run before the rollout. It returns an error if a topic
// that recently went upstream would stay on site under next. A running site's counters cannot reveal that
// while other topics are still flowing. It also returns one for an unsuitable Kafka topic, because a rollback would
// not undo what was stored for that topic.
func (g *Gateway) checkTopics(ctx context.Context, next *config.Config) error {
	if err := g.Preview.CheckNewTopics(ctx, next); err != nil {
		return fault.Conflict.Wrap(err)
	}
	var lost []string
	for topic, stream := range g.Preview.RecentTopics(ctx) {
		// A Kafka client may have written the record, bypassing the routes.
		if g.Live().DrainedStreamOf(topic) == stream && next.DrainedStreamOf(topic) == "" {
			lost = append(lost, topic)
		}
	}
	if len(lost) == 0 {
		return nil
	}
	others := ""
	if len(lost) > 1 {
		others = " and " + human.Plural(len(lost)-1, "other topic")
	}
	return fault.Conflict.Errorf("messages to %.200q%s go upstream now, and would stay on site: if that is intended, add --force", slices.Min(lost), others)
}

// HealthCheck decides whether a site works after a config change: all traffic that flowed from the devices to
// the upstream before must flow again. It is not safe for concurrent use.
//
// It cannot know whether a change is meant to stop some traffic. The operator says so with --force, which
// leaves Before zero. See isAccessChange for the exception.
type HealthCheck struct {
	Before Flow

	started  time.Time // time of the first call
	start    *counters // taken applyTime later
	watching bool      // the last call found nothing missing, but it was too early to tell
}

// counters is a snapshot of a site's counters.
type counters struct {
	at               time.Time
	partitions       map[metadata.PartitionID]partition
	rejectedConnects int64
}

// Missing describes the traffic that has not resumed yet, or returns "" if the site is healthy. documents
// holds the status of each gateway that responded, and linger is uplink.linger. Call it repeatedly once the
// change is in effect.
func (h *HealthCheck) Missing(now time.Time, documents []*api.Document, linger time.Duration) string {
	site := siteState(documents)
	before := &h.Before
	h.watching = false
	if h.started.IsZero() {
		h.started = now
	}
	wasActive := before.Traffic.Stored != api.Silent || len(before.Clients) > 0
	if h.start == nil && (!wasActive || now.Sub(h.started) >= applyTime) {
		h.start = &counters{now, site.partitions(), site.rejectedConnects()}
	}
	flow := site.flow()
	if missing := cmp.Or(h.missingInput(&flow, site), h.missingUplink(&flow, site)); missing != "" {
		return missing
	}
	if h.start == nil || (wasActive && now.Sub(h.start.at) < watchTime) {
		h.watching = true
		return "the health check is still watching the traffic"
	}
	return cmp.Or(h.missingRecords(site), h.missingProgress(site, linger))
}

// missingInput checks the clients and the bridges.
func (h *HealthCheck) missingInput(now *Flow, site siteState) string {
	before := &h.Before
	for _, port := range slices.Sorted(maps.Keys(before.Clients)) {
		hasMoved := !site.listensOn(port) && sum(now.Clients) >= sum(before.Clients)
		if now.Clients[port] == 0 && !hasMoved {
			return fmt.Sprintf("no device has connected to port %s again, and there were %d before", port, before.Clients[port])
		}
	}
	if before.HasKafkaClients && !now.HasKafkaClients {
		return "no Kafka client has connected again"
	}
	for _, name := range now.IdleBridges {
		if before.HasBridges && !slices.Contains(before.IdleBridges, name) {
			return "the bridge " + name + " is not connected"
		}
	}
	if len(before.Clients) == 0 && before.Traffic.Stored == api.Silent {
		return ""
	}
	if limit := site.limit(); limit != "" && !before.Limited && sum(now.Clients) < sum(before.Clients) {
		return "a limit keeps devices out now: " + limit
	}
	for _, p := range site.rejections() {
		if p.Denied && !before.ChangesACL {
			continue
		}
		if !slices.ContainsFunc(problemNames(p), func(name string) bool { return slices.Contains(before.Rejected, name) }) {
			return fmt.Sprintf("%s is rejected now: %s", strings.Join(problemNames(p), ", "), p.Reason)
		}
	}
	return ""
}

// missingUplink checks the connections to the upstream, and the state of each partition's drain.
func (h *HealthCheck) missingUplink(now *Flow, site siteState) string {
	before := &h.Before
	if want := min(before.Uplinks, len(site)); now.Uplinks < want {
		return fmt.Sprintf("the upstream is reached by %s, and was by %d before%s", human.Plural(now.Uplinks, "gateway"), before.Uplinks, site.uplinkError())
	}
	if before.ReadsCommands && !now.ReadsCommands {
		return "no gateway reads commands from Kafka"
	}
	for _, p := range h.drainedBefore(site) {
		if p.isStuck() || p.state == status.DrainConnecting {
			return strings.TrimSuffix(fmt.Sprintf("the drain of %s is %s: %s", p.id, p.state, p.reason), ": ")
		}
	}
	if before.Uplinks > 0 && before.DeadLetters >= 0 && site.deadLetters() > before.DeadLetters {
		return "the upstream rejects records, which are now in the dead-letter queue"
	}
	return ""
}

// drainedBefore returns the partitions that must be draining: all that go upstream, except those that were
// stuck before the change.
func (h *HealthCheck) drainedBefore(site siteState) (all []partition) {
	if h.Before.Uplinks == 0 {
		return nil
	}
	byID := site.partitions()
	for _, id := range slices.SortedFunc(maps.Keys(byID), metadata.PartitionID.Compare) {
		if p := byID[id]; p.drained && !slices.Contains(h.Before.Stuck, id.String()) {
			all = append(all, p)
		}
	}
	return all
}

// missingRecords checks that records arrive again.
func (h *HealthCheck) missingRecords(site siteState) string {
	before := h.Before.Traffic
	stored, drained := site.grownSince(h.start.partitions)
	switch {
	case before.Stored == api.Steady && !stored:
		return "no message has been stored since the change"
	case before.Drained == api.Steady && !drained:
		return "no message has gone to a stream that is drained since the change"
	case before.Stored == api.Sporadic && !stored && site.rejectedConnects() > h.start.rejectedConnects:
		return "devices are rejected, and no message has been stored since the change"
	}
	return ""
}

// missingProgress checks that the upstream acknowledges records. A drain that is waiting for acknowledgments
// reports no error for a while.
func (h *HealthCheck) missingProgress(site siteState, linger time.Duration) string {
	if linger > maxLinger {
		return ""
	}
	for _, p := range h.drainedBefore(site) {
		sending := p.state == status.DrainActive || p.state == status.DrainIdle
		if sending && p.cursor < p.end && p.cursor <= h.start.partitions[p.id].cursor {
			return fmt.Sprintf("no record of %s has reached the upstream since the change", p.id)
		}
	}
	return ""
}

// siteState holds the status of the gateways that responded.
type siteState []*api.Document

func (s siteState) flow() Flow {
	f := Flow{Clients: map[string]int64{}, DeadLetters: s.deadLetters(), Limited: s.limit() != ""}
	connected := map[string]bool{}
	for _, d := range s {
		for _, l := range d.MQTT.Listeners {
			if l.Clients > 0 {
				f.Clients[portOf(l.Address)] += l.Clients
			}
		}
		for _, b := range d.Bridges {
			isUp := b.Connected && b.IsHere()
			connected[b.Name] = connected[b.Name] || isUp
			f.HasBridges = f.HasBridges || isUp
		}
		if d.Uplink.State == status.UplinkUp {
			f.Uplinks++
		}
		now := d.Gateway.Started.Add(time.Duration(d.Gateway.UptimeSeconds * float64(time.Second)))
		if q := d.DLQ; q != nil && now.Sub(q.Last).Abs() < deadLetterAge {
			f.DeadLetters = -1
		}
		f.HasKafkaClients = f.HasKafkaClients || (d.Kafka != nil && d.Kafka.Clients > 0)
		f.ReadsCommands = f.ReadsCommands || (d.Downlink != nil && d.Downlink.Reading)
		f.Traffic = api.Traffic{Stored: max(f.Traffic.Stored, d.Traffic.Stored), Drained: max(f.Traffic.Drained, d.Traffic.Drained)}
	}
	maps.DeleteFunc(connected, func(_ string, is bool) bool { return is })
	f.IdleBridges = slices.Sorted(maps.Keys(connected))
	for _, p := range s.rejections() {
		f.Rejected = append(f.Rejected, problemNames(p)...)
	}
	for _, p := range s.partitions() {
		if f.Uplinks > 0 && p.drained && p.isStuck() {
			f.Stuck = append(f.Stuck, p.id.String())
		}
	}
	return f
}

func portOf(address string) string {
	_, port, _ := net.SplitHostPort(address)
	return port
}

func sum(counts map[string]int64) (total int64) {
	for _, n := range counts {
		total += n
	}
	return total
}

func (s siteState) listensOn(port string) bool {
	return slices.ContainsFunc(s, func(d *api.Document) bool {
		return slices.ContainsFunc(d.MQTT.Listeners, func(l api.Listener) bool { return portOf(l.Address) == port })
	})
}

// rejections returns the problems of clients that can connect but cannot publish or subscribe.
func (s siteState) rejections() (all []problem.Problem) {
	for _, d := range s {
		for _, p := range d.MQTT.Problems {
			isRejection := p.Kind == problem.MessagesRejected || p.Kind == problem.MessagesWithheld || p.Kind == problem.SubscriptionsRejected
			if isRejection && len(problemNames(p)) > 0 {
				all = append(all, p)
			}
		}
	}
	return all
}

// limit returns the description of a limit that clients have reached, or "".
func (s siteState) limit() string {
	for _, d := range s {
		for _, p := range d.MQTT.Problems {
			if p.Kind == problem.DevicesLimited || p.Kind == problem.QuotaExceeded {
				return p.Reason
			}
		}
	}
	return ""
}

// problemNames returns the names used to recognize a problem later. It includes the topic because a client may use
// a new ID for each connection.
func problemNames(p problem.Problem) (names []string) {
	for _, name := range [][2]string{{"client", p.Client}, {"topic", p.Topic}} {
		if name[1] != "" {
			names = append(names, fmt.Sprintf("%s %.80q", name[0], name[1]))
		}
	}
	return names
}

func (s siteState) rejectedConnects() (n int64) {
	for _, d := range s {
		n += d.MQTT.ConnectsRejected
	}
	return n
}

func (s siteState) deadLetters() (n int64) {
	for _, d := range s {
		if d.DLQ != nil {
			n = max(n, d.DLQ.Records) // each gateway has a replica
		}
	}
	return n
}

// uplinkError returns ": " followed by the error of a gateway that cannot reach the upstream, or "".
func (s siteState) uplinkError() string {
	for _, d := range s {
		if d.Uplink.LastError != "" {
			return ": " + d.Uplink.LastError
		}
	}
	return ""
}

// partition is the state of a partition across the site.
type partition struct {
	id                     metadata.PartitionID
	clientWritten, drained bool
	end                    int64 // the high watermark

	// Reported by the gateway that drains the partition.
	cursor        int64
	state, reason string
}

func (p *partition) isStuck() bool {
	return p.state == status.DrainStopped || p.state == status.DrainRetrying || p.state == status.DrainOff
}

func (s siteState) partitions() map[metadata.PartitionID]partition {
	all := map[metadata.PartitionID]partition{}
	for _, d := range s {
		for stream, p := range d.Partitions() {
			if metadata.IsReserved(stream.Name) && stream.Name != metadata.AuditStream {
				continue
			}
			id := stream.ID(p)
			one, ok := all[id]
			if !ok {
				one = partition{id: id, clientWritten: stream.IsClientStream(), drained: !stream.SiteOnly && !stream.Internal, state: status.DrainOff}
			}
			one.end = max(one.end, p.HighWatermark)
			if d.Drains(p) {
				one.cursor = p.Cursor
				one.state = cmp.Or(p.State, status.DrainOff)
				one.reason = p.Reason
			}
			all[id] = one
		}
	}
	return all
}

// grownSince reports whether clients have added records to any stream, and whether they have to a stream that
// goes upstream.
func (s siteState) grownSince(earlier map[metadata.PartitionID]partition) (stored, drained bool) {
	for id, p := range s.partitions() {
		if p.clientWritten && p.end > earlier[id].end {
			stored = true
			drained = drained || p.drained
		}
	}
	return stored, drained
}
