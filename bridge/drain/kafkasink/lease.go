package kafkasink

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"cistern/bridge/drain"
	"cistern/bridge/drain/lease"
	"cistern/bridge/kafka"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// coordinatorTimeout is how long old records wait for their group's coordinator. After that they are sent
// without a lease, because some clusters have no coordinators.
const coordinatorTimeout = time.Minute

// Retry limits for when a broker is busy or a coordinator has just moved.
const (
	busyTimeout    = 10 * time.Second
	minBusyBackoff = 20 * time.Millisecond
	maxBusyBackoff = 500 * time.Millisecond
)

// groupPrefix is the prefix of every consumer group that gateways use.
const groupPrefix = "cistern/"

// oldRecords holds the sink's state for records so old that the brokers may have forgotten their producer.
type oldRecords struct {
	leases *lease.Leases

	mu          sync.Mutex
	cluster     string        // the cluster that minAge applies to
	minAge      time.Duration // older records need a lease; 0 if not known yet
	unavailable time.Time     // when the group coordinator became unavailable, zero if it is available
}

// oldAge returns the age beyond which records need a lease: half the brokers' producer ID expiration time.
// The other half is a safety margin, since brokers only check for expiration every 10 minutes.
func (p upstreamPartition) oldAge(ctx context.Context) time.Duration {
	o := &p.sink.old
	o.mu.Lock()
	cluster := o.cluster
	age := o.minAge
	o.mu.Unlock()
	if cluster == p.to.Cluster && age > 0 {
		return age
	}
	expiration, err := p.sink.client.ProducerExpiration(ctx, p.leader)
	age = drain.OldAfter
	if expiration > 0 {
		age = min(age, expiration/2)
	}
	if err == nil {
		o.mu.Lock()
		o.cluster = p.to.Cluster
		o.minAge = age
		o.mu.Unlock()
	}
	return age
}

// acquireLease returns the lease for a producer's old records, or nil if the cluster can't store one. Without a
// lease, two gateways could both send a record, and the upstream would not recognize the duplicate.
func (p upstreamPartition) acquireLease(ctx context.Context, local metadata.PartitionID, producer int64, onWait func()) (*lease.Lease, error) {
	r := p.register(producer)
	acquired, err := p.sink.old.leases.Acquire(ctx, r.group, p.sink.lastHolder(local), r, p.sink.background, onWait)
	if err == nil {
		p.sink.saveHolder(local, acquired.Holder())
		p.sink.fallbacks.Clear(drain.NoLeases, "")
	} else if p.sink.canSendWithoutLease(err) {
		err = nil
	}
	return acquired, err
}

// holderPrefix starts the key of the state entry with Config.Instance and the name of a partition's last lease.
const holderPrefix = "lease/"

func (s *Sink) lastHolder(p metadata.PartitionID) string {
	if s.cfg.State == nil {
		return ""
	}
	// Another instance's entry keeps its prefix, and so matches no holder.
	return strings.TrimPrefix(string(s.cfg.State.Get(holderPrefix+p.String())), s.cfg.Instance+"/")
}

func (s *Sink) saveHolder(p metadata.PartitionID, holder string) {
	if s.cfg.State != nil && holder != s.lastHolder(p) {
		_ = s.cfg.State.PutSync(holderPrefix+p.String(), []byte(s.cfg.Instance+"/"+holder)) // it only saves time after a restart
	}
}

// background calls run in a new goroutine, with a context that is canceled when Run stops.
func (s *Sink) background(run func(context.Context)) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.running == nil {
		return kafka.ErrClosed
	}
	ctx := s.running
	s.group.Go(func() { run(ctx) })
	return nil
}

// canSendWithoutLease reports whether old records may be sent without a lease after err prevented the gateway
// from acquiring one. That is the case if the cluster has no consumer groups or rejects this group, or if the
// coordinator has been unavailable for coordinatorTimeout.
func (s *Sink) canSendWithoutLease(err error) bool {
	o := &s.old
	o.mu.Lock()
	defer o.mu.Unlock()
	unavailable := errors.Is(err, kerr.CoordinatorNotAvailable) || errors.Is(err, kerr.UnknownServerError)
	if !unavailable {
		o.unavailable = time.Time{}
	} else if o.unavailable.IsZero() {
		o.unavailable = time.Now()
	}
	rejected := kindOf(err) == drain.Denied || (isFinal(err) && !unavailable)
	staysUnavailable := unavailable && time.Since(o.unavailable) > coordinatorTimeout
	if !rejected && !staysUnavailable {
		return false
	}
	reason := fmt.Sprintf("records of long outages arrive twice if two gateways drain them: %v", s.withLeaseHint(err))
	if s.fallbacks.Set(drain.NoLeases, "", reason) {
		s.cfg.Logger.Warn("old records are sent without a lease", "reason", reason)
	}
	return true
}

// withLeaseHint is the variant of Sink.withHint for lease requests. The usual hint for an unsupported request is
// about producer IDs and would be misleading here.
func (s *Sink) withLeaseHint(err error) error {
	if errors.Is(err, kerr.GroupAuthorizationFailed) || errors.Is(err, kerr.TopicAuthorizationFailed) {
		return s.withHint(err, requestInfo{})
	}
	return err
}

// errLeaseNotStored is returned for a cluster that accepts offset commits but does not return their metadata.
var errLeaseNotStored = &drain.Error{Kind: drain.Denied, Err: errors.New("the cluster does not keep the metadata of committed offsets")}

// groupRegister stores a lease entry as the committed offset of a consumer group without members. It
// implements lease.Register. The offset is the entry's UpstreamOffset, so Kafka's tools show the records written
// since then as the group's lag. The rest of the entry is the offset's metadata.
type groupRegister struct {
	upstreamPartition
	group string
	at    kafka.GroupOffset // from the last Read

	hasWritten bool // a Write has succeeded
	hasEntry   bool // a Read has returned an entry
}

// register returns the register that stores a producer's lease.
func (p upstreamPartition) register(producer int64) *groupRegister {
	return &groupRegister{upstreamPartition: p, group: fmt.Sprintf("%sflow/%d", groupPrefix, producer)}
}

func (r *groupRegister) Connect(ctx context.Context) error {
	return retryBusy(ctx, func() error {
		node, err := r.sink.client.Coordinator(ctx, r.group)
		if err != nil {
			return err
		}
		r.at.Node = node
		return r.sink.client.Preconnect(ctx, node)
	})
}

func (r *groupRegister) Read(ctx context.Context) (lease.Entry, error) {
	err := retryBusy(ctx, func() (err error) {
		r.at, err = r.sink.client.Committed(ctx, r.at.Node, r.group, r.to.Topic, r.to.Partition)
		r.followCoordinator(ctx, err)
		return err
	})
	if err != nil && !errors.Is(err, kerr.GroupIDNotFound) { // the group has committed nothing
		return lease.None, err
	}
	entry := decodeEntry(r.at)
	r.hasEntry = r.hasEntry || entry != lease.None
	if r.hasWritten && !r.hasEntry { // otherwise the lease would be claimed over and over
		return lease.None, errLeaseNotStored
	}
	return entry, nil
}

// decodeEntry decodes the lease entry stored in a committed offset.
func decodeEntry(at kafka.GroupOffset) lease.Entry {
	e := lease.Entry{Mark: lease.Mark{UpstreamOffset: at.Offset}}
	if at.Offset < 0 || json.Unmarshal([]byte(at.Metadata), &e) != nil {
		return lease.None
	}
	return e
}

func (r *groupRegister) Write(ctx context.Context, e lease.Entry) error {
	text, err := json.Marshal(e)
	if err != nil {
		return err
	}
	r.at.Offset = e.UpstreamOffset
	r.at.Metadata = string(text)
	err = r.sink.client.Commit(ctx, r.at)
	r.hasWritten = r.hasWritten || err == nil
	if err != nil && ctx.Err() != nil && e.Holder != "" {
		r.sink.client.Disconnect(r.at.Node) // TCP would keep trying to deliver it
	}
	r.followCoordinator(ctx, err)
	return err
}

// followCoordinator looks up the group's coordinator again if err suggests that it has moved.
func (r *groupRegister) followCoordinator(ctx context.Context, err error) {
	if !isBusy(err) {
		return
	}
	if node, err := r.sink.client.Coordinator(ctx, r.group); err == nil {
		r.at.Node = node
	}
}

// retryBusy retries try for up to busyTimeout while the coordinator is busy or has just moved.
func retryBusy(ctx context.Context, try func() error) error {
	deadline := time.Now().Add(busyTimeout)
	backoff := retry.Backoff{Min: minBusyBackoff, Max: maxBusyBackoff}
	for {
		err := try()
		if err == nil || !isBusy(err) || time.Now().After(deadline) {
			return err
		}
		if backoff.Sleep(ctx) != nil {
			return err
		}
	}
}

func isBusy(err error) bool {
	return errors.Is(err, kerr.CoordinatorLoadInProgress) || errors.Is(err, kerr.CoordinatorNotAvailable) || errors.Is(err, kerr.NotCoordinator)
}

// reportToLease wraps p.done so that it reports the result to the lease first.
func (s *sender) reportToLease(p *producerBatch, h *batch.Header) {
	next := h.NextOffset()
	done := p.done
	p.done = func(upstreamOffset int64, err error) {
		switch {
		case !p.sent: // the lease counts only sent batches
		case err == nil:
			s.lease.Acked(lease.Mark{Position: next, UpstreamOffset: upstreamOffset, Anchored: true})
		case kafka.Code(err) == "":
			s.lease.ResponseLost()
		default:
			s.lease.Rejected()
		}
		done(upstreamOffset, err)
	}
}

// setSent tells the sender's lease, if there is one, that the batch is about to be sent. It returns the
// deadline for writing the batch, or zero if there is none.
func (p *producerBatch) setSent() (writeBy time.Time) {
	if p.sender.lease == nil {
		return time.Time{}
	}
	p.sent = true
	p.sender.lease.Sent()
	return p.sender.lease.Until()
}

// halt stops the sender and withdraws its queued batches.
func (s *sender) halt() {
	s.broker.halt(s)
	s.broker.withdraw(s)
}

// isHalted reports whether the sender must not send any more batches. The caller must hold brokerSender.mu.
func (s *sender) isHalted() bool { return s.halted || (s.lease != nil && !s.lease.IsValid()) }
