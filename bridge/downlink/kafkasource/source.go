package kafkasource

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"golang.org/x/sync/errgroup"

	"cistern/bridge/downlink"
	"cistern/bridge/drain"
	"cistern/bridge/kafka"
	"cistern/gossip/base/retry"
)

// Source reads the commands for one site. It implements [downlink.Source].
type Source struct {
	Client       *kafka.Client
	ClientConfig kafka.Config // the config of Client, used for hints in errors
	Topic        string
	Group        string // consumer group that holds a copy of the site's position
	// SiteID returns an ID that all gateways of this site share, and that differs from that of any other
	// site, even one with the same name.
	SiteID func() string
	// CreateTopic creates the topic if it is missing. It is nil if topic creation is not allowed.
	CreateTopic func(context.Context, kafka.NewTopic) error
	Fallbacks   *drain.Fallbacks // drain.NoCommandOffset is set while the group is unusable

	Wait   time.Duration // maximum wait of a long poll
	Logger *slog.Logger
	// IsOptional reports whether no device waits for commands. A cluster that rejects the source is then asked less and
	// less often, since that may last for the life of the site. It may be nil.
	IsOptional func() bool

	rejection rejection
}

const (
	// MaxPartitions is the maximum number of partitions in the topic. The site's checkpoint stores a position
	// for each.
	MaxPartitions = 256
	// pollBytes is the size limit for a fetch response, which must arrive within the request timeout even on
	// a slow uplink.
	pollBytes = 32 << 10
	// metadataInterval is how often the source checks whether partitions have been added to the topic.
	metadataInterval = 10 * time.Minute
	// groupTimeout is the timeout for committing the group's offset. Subsequent commands wait for the commit.
	groupTimeout = 3 * time.Second
	// coordinatorTimeout is how long a site that finds a backlog of commands waits for its group coordinator.
	// It is longer than an election takes, but some clusters never have a coordinator.
	coordinatorTimeout = 30 * time.Second
)

// topicSettings is the configuration of a topic that the source creates. Commands must survive weeks without
// an uplink, but hosted clusters limit retention, some to 7 days. Expiry is measured from a command's
// arrival, because the sender's clock may be wrong.
var topicSettings = []kafka.Setting{
	{Name: "retention.ms", Value: "7776000000"}, // 90 days
	{Name: "retention.ms", Value: "2592000000"}, // 30 days
	{Name: "retention.ms", Value: "604800000"},  // 7 days
	{Name: "message.timestamp.type", Value: "LogAppendTime"},
}

// NewTopic returns the specification that the source uses to create a commands topic.
func NewTopic(name string) kafka.NewTopic {
	return kafka.NewTopic{Name: name, Partitions: 1, Settings: topicSettings}
}

// session is the state of one call to Read.
type session struct {
	*Source
	mu sync.Mutex // guards the other fields, and is held during requests
	in *downlink.Inbox
	// stored holds the positions that the site has stored. uncommitted is the subset that has not been
	// committed to the group yet.
	stored, uncommitted map[int32]downlink.Origin
	// known holds the site's history for partitions whose contents have changed. A mirror may still be
	// appending those commands.
	known map[int32]downlink.History
	// groupFailing is set if the last request for the site's group failed.
	groupFailing bool
	// hasCommitted is the set of partitions for which this session has committed an offset. Any offset found there
	// later must be its own.
	hasCommitted map[int32]bool
}

// Read implements [downlink.Source]. Errors come from the inbox, the network or the cluster, and include a
// hint if the topic is missing or access is denied. Only one call may run at a time.
func (s *Source) Read(ctx context.Context, in *downlink.Inbox) error {
	err := s.rejection.await(ctx)
	if err == nil {
		err = s.newSession(in).run(ctx)
	}
	s.rejection.record(err, s.IsOptional != nil && s.IsOptional())
	return s.withHint(err)
}

func (s *Source) newSession(in *downlink.Inbox) *session {
	return &session{Source: s, in: in, hasCommitted: map[int32]bool{},
		known: map[int32]downlink.History{}, stored: map[int32]downlink.Origin{}, uncommitted: map[int32]downlink.Origin{}}
}

func (s *session) run(ctx context.Context) error {
	topic, err := s.openTopic(ctx)
	if err != nil {
		return err
	}
	if err := s.checkStillDenied(ctx, topic); err != nil {
		return err
	}
	pollers, positions := map[int32]*kafka.Poller{}, map[int32]map[int32]*position{} // by leader
	for i, p := range topic.Partitions {
		if pollers[p.Leader] == nil {
			poller := s.Client.NewPoller(p.Leader)
			defer poller.Close()
			if _, err := poller.Connect(ctx); err != nil {
				return err
			}
			pollers[p.Leader] = poller
			positions[p.Leader] = map[int32]*position{}
		}
		f := finder{session: s, poller: pollers[p.Leader], leader: p.Leader, partition: int32(i)}
		at := &position{endAt: time.Now()}
		if at.next, at.end, err = f.find(ctx); err != nil {
			return err
		}
		positions[p.Leader][f.partition] = at
	}
	if err := s.in.Commit(ctx); err != nil {
		return err
	}
	for p := range int32(len(topic.Partitions)) {
		s.stored[p], _ = s.in.Last(p)
	}
	s.commitAll(ctx)
	for leader, poller := range pollers { // a session that can't read its backlog must not look like a recovery
		if !hasBacklog(positions[leader]) {
			continue
		}
		if _, err := s.pollOnce(ctx, poller, positions[leader], 0); err != nil {
			return err
		}
	}
	s.in.Connected()
	polls, ctx := errgroup.WithContext(ctx)
	for leader, poller := range pollers {
		polls.Go(func() error { return s.poll(ctx, poller, positions[leader]) })
	}
	polls.Go(func() error { return s.watchTopic(ctx, topic) })
	polls.Go(func() error { return s.retryCommits(ctx) })
	return polls.Wait()
}

// openTopic returns the topic's metadata. If the topic is missing, it creates it when that is allowed.
func (s *Source) openTopic(ctx context.Context) (kafka.Topic, error) {
	cluster, err := s.Client.Metadata(ctx, s.Topic)
	if err != nil {
		return kafka.Topic{}, err
	}
	topic := cluster.Topics[s.Topic]
	switch {
	case errors.Is(topic.Err, kerr.UnknownTopicOrPartition) && s.CreateTopic != nil:
		err := s.CreateTopic(ctx, NewTopic(s.Topic))
		if err != nil && !errors.Is(err, kerr.TopicAlreadyExists) {
			return topic, fmt.Errorf("%w; %v", topic.Err, err) //nolint:errorlint // the hint is for the missing topic
		}
		return topic, fmt.Errorf("topic %q is being created", s.Topic)
	case topic.Err != nil:
		return topic, topic.Err
	case len(topic.Partitions) > MaxPartitions:
		return topic, fmt.Errorf("topic %q has %d partitions, but at most %d are allowed: one is enough", s.Topic, len(topic.Partitions), MaxPartitions)
	case !topic.HasLeaders():
		return topic, fmt.Errorf("topic %q: %w", s.Topic, kerr.LeaderNotAvailable)
	}
	return topic, nil
}

// watchTopic returns an error when the topic is recreated or its partition count changes. It also
// periodically recommits the group's offsets.
func (s *session) watchTopic(ctx context.Context, original kafka.Topic) error {
	for retry.Sleep(ctx, metadataInterval) == nil {
		topic, err := s.openTopic(ctx)
		if err != nil {
			return err
		}
		if topic.ID != original.ID || len(topic.Partitions) != len(original.Partitions) {
			return fmt.Errorf("topic %q has changed", s.Topic)
		}
		s.commitAll(ctx)
	}
	return ctx.Err()
}

// position is a session's read position in a partition.
type position struct {
	next int64
	// The records at and above offset end did not exist yet at time endAt.
	end   int64
	endAt time.Time
}

func hasBacklog(positions map[int32]*position) bool {
	for _, at := range positions {
		if at.next < at.end {
			return true
		}
	}
	return false
}

// poll reads the partitions of one leader.
func (s *session) poll(ctx context.Context, poller *kafka.Poller, positions map[int32]*position) error {
	for {
		start := time.Now()
		hasRead, err := s.pollOnce(ctx, poller, positions, s.Wait)
		if err == nil && !hasRead { // some services respond immediately or limit the wait to a fraction of a second
			err = retry.Sleep(ctx, time.Second-time.Since(start))
		}
		if err != nil {
			return err
		}
	}
}

// pollOnce waits up to wait for records in the partitions of one leader, and stores them.
func (s *session) pollOnce(ctx context.Context, poller *kafka.Poller, positions map[int32]*position, wait time.Duration) (hasRead bool, err error) {
	offsets := map[int32]int64{}
	for partition, at := range positions {
		offsets[partition] = at.next
	}
	fetched, err := poller.Poll(ctx, s.Topic, offsets, wait, pollBytes)
	if err != nil {
		return false, err
	}
	for _, f := range fetched {
		if at := positions[f.Partition]; at.next == at.end { // the broker would have responded as soon as a record arrived
			at.endAt = at.endAt.Add(f.Took)
		}
	}
	if slices.ContainsFunc(fetched, func(f kafka.FetchResult) bool { return len(f.Batches) > 0 }) {
		return true, s.store(ctx, fetched, positions)
	}
	updateEnds(fetched, positions, time.Now())
	return false, nil
}

// updateEnds records which partitions were read to their end by a response that arrived at time t.
func updateEnds(fetched []kafka.FetchResult, positions map[int32]*position, t time.Time) {
	for _, f := range fetched {
		if at := positions[f.Partition]; at.next >= f.HighWatermark {
			at.end = at.next
			at.endAt = t
		}
	}
}

// store stores the fetched commands and advances the positions past them.
func (s *session) store(ctx context.Context, fetched []kafka.FetchResult, positions map[int32]*position) error {
	defer updateEnds(fetched, positions, time.Now())
	s.mu.Lock()
	defer s.mu.Unlock()
	moved := map[int32]downlink.Origin{}
	for _, f := range fetched {
		at := positions[f.Partition]
		before := at.next
		for c, isCommand := range records(&f, before) {
			at.next = c.Origin.Next
			moved[f.Partition] = c.Origin
			if c.Origin.Next > at.end {
				c.NotBefore = at.endAt
			}
			if _, known := s.known[f.Partition].Later[c.Origin.Sum]; known || !isCommand {
				s.in.Skip(c.Origin)
			} else if err := s.in.Add(ctx, c); err != nil {
				return err
			}
		}
		if at.next == before && len(f.Batches) > 0 {
			return s.noBatchError(f.Partition, before)
		}
	}
	if err := s.in.Commit(ctx); err != nil {
		return err
	}
	maps.Copy(s.stored, moved)
	maps.Copy(s.uncommitted, moved)
	s.commitGroup(ctx)
	return nil
}

// noBatchError returns the error for a response that does not get past an offset below the partition's end.
func (s *Source) noBatchError(partition int32, offset int64) error {
	return fmt.Errorf("%w: %s/%d has no readable batch at offset %d", kafka.ErrProtocol, s.Topic, partition, offset)
}

// commitAll commits the positions in all partitions to the group.
func (s *session) commitAll(ctx context.Context) {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.Copy(s.uncommitted, s.stored)
	s.commitGroup(ctx)
}

// retryCommits retries failed commits until ctx is canceled. The first group in a cluster has no coordinator
// for a while.
func (s *session) retryCommits(ctx context.Context) error {
	for backoff := (retry.Backoff{Min: groupTimeout, Max: metadataInterval}); backoff.Sleep(ctx) == nil; {
		s.mu.Lock()
		s.commitGroup(ctx)
		if len(s.uncommitted) == 0 {
			backoff.Reset()
		}
		s.mu.Unlock()
	}
	return ctx.Err()
}

// commitGroup commits the uncommitted positions to the site's consumer group. Reading continues even if it
// fails. The caller must hold s.mu.
func (s *session) commitGroup(ctx context.Context) {
	if len(s.uncommitted) == 0 {
		return
	}
	limited, cancel := context.WithTimeout(ctx, groupTimeout)
	defer cancel()
	node, err := s.coordinator(limited, groupTimeout)
	for partition, at := range s.uncommitted {
		if err == nil {
			err = s.commit(limited, node, at, partition)
		}
		if err == nil {
			delete(s.uncommitted, partition)
		}
	}
	if ctx.Err() == nil {
		s.recordGroupResult(err)
	}
}

// commit commits one position. If another site has committed since this one last did, the two have the same
// name and receive the same commands, and commit reports that to the inbox. On the first commit, this case is
// indistinguishable from a site with a new disk.
func (s *session) commit(ctx context.Context, node int32, at downlink.Origin, partition int32) error {
	own := offsetMetadata{sum: at.Sum, site: s.SiteID()}
	if s.hasCommitted[partition] {
		last, err := s.Client.Committed(ctx, node, s.Group, s.Topic, partition)
		if site := parseMetadata(last.Metadata).site; err == nil && site != "" && site != own.site {
			s.in.ReportDuplicateSite()
		}
	}
	err := s.Client.Commit(ctx, kafka.GroupOffset{Group: s.Group, Node: node, Topic: s.Topic, Partition: partition, Offset: at.Next, Metadata: own.String()})
	s.hasCommitted[partition] = s.hasCommitted[partition] || err == nil
	return err
}

// offsetMetadata is the metadata of a committed offset.
type offsetMetadata struct {
	sum  uint64 // checksum of the record before the offset, to detect an offset from an earlier topic; 0 if unknown
	site string // see Source.SiteID; "" if unknown
}

func (m offsetMetadata) String() string { return strconv.FormatUint(m.sum, 16) + " " + m.site }

// parseMetadata parses offset metadata. It returns the zero value if text has a different format.
func parseMetadata(text string) offsetMetadata {
	digits, site, _ := strings.Cut(text, " ")
	sum, err := strconv.ParseUint(digits, 16, 64)
	if err != nil {
		return offsetMetadata{}
	}
	return offsetMetadata{sum, site}
}

// coordinator returns the coordinator of the site's group. It waits up to the given timeout for one, because
// a cluster elects coordinators only when its first group is used. It does not wait again after a failure,
// since that would delay every command.
func (s *session) coordinator(ctx context.Context, timeout time.Duration) (node int32, err error) {
	for deadline := time.Now().Add(timeout); ; {
		node, err = s.Client.Coordinator(ctx, s.Group)
		mayAppear := errors.Is(err, kerr.CoordinatorNotAvailable) && !s.groupFailing
		if !mayAppear || time.Now().After(deadline) || retry.Sleep(ctx, groupTimeout/10) != nil {
			return node, err
		}
	}
}

// recordGroupResult records the result of a request for the site's group.
func (s *session) recordGroupResult(err error) {
	s.groupFailing = err != nil
	if err == nil {
		s.Fallbacks.Clear(drain.NoCommandOffset, "")
		return
	}
	reason := fmt.Sprintf("the cluster does not keep the site's offset, so a disk that is restored from an image may repeat commands: %v", s.withHint(err))
	if s.Fallbacks.Set(drain.NoCommandOffset, "", reason) {
		s.Logger.Warn("downlink: the site's consumer group can't be used", "reason", reason)
	}
}

// withHint adds a hint to errors that the operator of the upstream must fix.
func (s *Source) withHint(err error) error {
	user, principal := s.ClientConfig.Principal()
	server := " --bootstrap-server " + s.ClientConfig.Brokers[0]
	topicFlags := "--topic " + s.Topic
	if s.CreateTopic != nil { // Kafka does not reveal whether the topic exists
		topicFlags = "--operation Create " + topicFlags
	}
	allow := func(resource string) string {
		return s.ClientConfig.PermissionHint("`kafka-acls.sh" + server + " --add --allow-principal " + principal + " --operation Read " + resource + "`")
	}
	switch {
	case errors.Is(err, kerr.UnknownTopicOrPartition):
		return fmt.Errorf("the Kafka cluster has no topic %q (%w): `kafka-topics.sh%s --create --topic %s --partitions 1 --config %s`",
			s.Topic, err, server, s.Topic, topicSettings[0])
	case errors.Is(err, kerr.TopicAuthorizationFailed):
		return fmt.Errorf("no permission to read topic %q in Kafka for %s: %s", s.Topic, user, allow(topicFlags))
	case errors.Is(err, kerr.GroupAuthorizationFailed):
		return fmt.Errorf("no permission to use group %q in Kafka for %s: %s", s.Group, user, allow("--group "+s.Group))
	}
	return err
}
