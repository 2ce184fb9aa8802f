package kafkasink

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"cistern/bridge/drain/preflight"
	"cistern/bridge/kafka"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
)

// permission is an operation on a topic, together with its name in kafka-acls.sh.
type permission struct {
	op   kmsg.ACLOperation
	name string
}

var (
	mayWrite           = permission{kmsg.ACLOperationWrite, "Write"}
	mayRead            = permission{kmsg.ACLOperationRead, "Read"}
	mayDescribeConfigs = permission{kmsg.ACLOperationDescribeConfigs, "DescribeConfigs"}
)

const noReadCaveat = "Without Read, a gateway can't find out after a crash which records have arrived, and reports possible duplicates."

// topicCheck checks one topic. All topics are checked in parallel, so a topicCheck must not modify its
// checker.
type topicCheck struct {
	checker    *checker
	topic      kafka.NewTopic // as the gateway would create it
	command    string         // creates the topic manually; the closing backquote is omitted
	needs      []permission
	hasRecords bool   // a topic for records, rather than for reports or commands
	effect     string // the consequence of a failure, for topics that are not for records
	isOptional bool   // its failures are notes

	findings  []preflight.Finding
	caveats   []string
	restamped []string // which records get new timestamps, such as "all records"
	blocked   bool     // the topic can't be used
}

// checkTopics checks the topics for records, reports and commands.
func (c *checker) checkTopics(ctx context.Context) (findings []preflight.Finding) {
	all := c.topicChecks()
	var group errgroup.Group
	group.SetLimit(checkParallelism)
	for _, t := range all {
		group.Go(func() error { t.run(ctx); return nil })
	}
	_ = group.Wait() // the goroutines never return an error
	for _, t := range all {
		findings = append(findings, t.findings...)
		if !t.hasRecords {
			continue
		}
		c.blocked = c.blocked || t.blocked
		c.caveats = append(c.caveats, t.caveats...)
		for _, records := range t.restamped {
			c.restamped.Add(t.topic.Name, records)
		}
		if slices.ContainsFunc(t.findings, func(f preflight.Finding) bool { return f.Result == preflight.Unknown }) {
			c.caveats = append(c.caveats, unknownCaveat)
		}
	}
	return findings
}

func (c *checker) topicChecks() (all []*topicCheck) {
	cfg := &c.sink.cfg
	for _, stream := range c.needs.Streams {
		t := &topicCheck{checker: c, needs: []permission{mayWrite}, hasRecords: true}
		name := c.sink.streamTopic(stream)
		t.topic, t.command = c.sink.newTopic(c.cluster, name, c.sink.inUse(name), cfg.Partitions(stream))
		if c.choice.mode == ModeSequence {
			t.needs = append(t.needs, mayRead)
		}
		all = append(all, t)
	}
	if c.needs.RequestsOnly {
		all = append(all, c.requestReceiptsCheck())
	}
	add := func(topic kafka.NewTopic, need permission, effect string) {
		command := "`" + createCommand(cfg.Client.Brokers[0], topic)
		all = append(all, &topicCheck{checker: c, topic: topic, command: command, needs: []permission{need}, effect: effect})
	}
	if name := c.needs.StatusTopic; name != "" {
		add(postsTopic(name), mayWrite, "; `cistern fleet` will not show this gateway")
	}
	switch {
	case c.needs.RequestsOnly:
		add(c.needs.Commands, mayRead, "; the site can't be managed through Kafka")
		all[len(all)-1].isOptional = true
	case c.needs.Commands.Name != "":
		add(c.needs.Commands, mayRead, "; the site will get no commands")
	}
	return all
}

// requestReceiptsCheck returns the check for the receipts of admin requests. They are drained like records, but the
// guarantee is not about them.
func (c *checker) requestReceiptsCheck() *topicCheck {
	const stream = metadata.ReceiptsStream
	t := &topicCheck{checker: c, needs: []permission{mayWrite, mayRead, mayDescribeConfigs}, isOptional: true,
		effect: "; changes through Kafka may get no receipt"}
	t.topic, t.command = c.sink.newTopic(c.cluster, c.sink.streamTopic(stream), nil, 1)
	return t
}

//go:noinline // keeps the binary small
func (t *topicCheck) add(result preflight.Result, text, fix string) {
	if result == preflight.Failed {
		text += t.effect
	}
	f := preflight.Finding{Result: result, Subject: "topic " + t.topic.Name, Text: text, Fix: fix}
	if t.isOptional {
		f = f.AsNote()
	}
	t.findings = append(t.findings, f)
}

// fail adds the finding for an error that prevents the gateway from using the topic.
func (t *topicCheck) fail(err error) {
	f := t.checker.requestFailed("", err, t.topic.Name)
	t.block(f.Text, f.Fix)
}

func (t *topicCheck) block(text, fix string) {
	t.blocked = true
	t.add(preflight.Failed, text, fix)
}

func (t *topicCheck) allowCommand(operations ...string) string {
	return t.checker.allowCommand("--topic "+t.topic.Name, operations...)
}

func (t *topicCheck) run(ctx context.Context) {
	details, err := t.checker.client.DescribeTopic(ctx, t.topic.Name)
	switch {
	case err != nil:
		t.fail(err)
	case errors.Is(details.Err, kerr.TopicAuthorizationFailed):
		t.denyAll()
	case errors.Is(details.Err, kerr.UnknownTopicOrPartition):
		t.checkCreate(ctx)
		t.checkPermissions(ctx, &details)
		if ops := details.Operations; t.hasRecords && ops.IsKnown() && !ops.Allows(kmsg.ACLOperationDescribeConfigs) {
			t.warnUnreadableConfig()
		}
	case details.Err != nil:
		t.fail(details.Err)
	default:
		t.checkPermissions(ctx, &details)
		t.checkExisting(ctx, &details)
	}
}

// denyAll adds the finding for a topic that the user is not allowed to describe. Read and Write both imply
// Describe, so the user has neither. Kafka does not reveal whether the topic exists.
func (t *topicCheck) denyAll() {
	var names []string
	for _, p := range t.needs {
		names = append(names, p.name)
	}
	if t.hasRecords {
		names = append(names, "DescribeConfigs")
	}
	if t.checker.sink.cfg.CreateTopics {
		names = append(names, "Create")
	}
	user, _ := t.checker.sink.cfg.Client.Principal()
	t.block("does not allow "+user+" to read, write or describe it", t.allowCommand(names...))
}

// checkPermissions checks t.needs. On brokers that don't list permissions, Read can only be tested with a
// Fetch, and Write only by writing.
func (t *topicCheck) checkPermissions(ctx context.Context, details *kafka.TopicDetails) {
	var allowed, denied, unknown []string
	for _, p := range t.needs {
		isAllowed := details.Operations.Allows(p.op)
		known := details.Operations.IsKnown()
		if !known && p == mayRead && details.HasLeaders() {
			err := t.tryRead(ctx, details.Partitions[0].Leader)
			isAllowed = err == nil
			known = err == nil || errors.Is(err, kerr.TopicAuthorizationFailed)
		}
		switch {
		case !known:
			unknown = append(unknown, p.name)
		case isAllowed:
			allowed = append(allowed, p.name)
		default:
			denied = append(denied, p.name)
		}
	}
	if len(allowed) > 0 {
		t.add(preflight.OK, "allows "+strings.Join(allowed, " and "), "")
	}
	if len(unknown) > 0 {
		t.add(preflight.Unknown, "whether it allows "+strings.Join(unknown, " and ")+": the brokers don't list permissions, and the check writes nothing", "")
	}
	if len(denied) == 0 {
		return
	}
	text := "does not allow " + strings.Join(denied, " and ")
	fix := t.allowCommand(denied...)
	if t.hasRecords && !slices.Contains(denied, mayWrite.name) {
		t.add(preflight.Warning, text+", so the gateway uses the no-lookups fallback", fix)
		t.caveats = append(t.caveats, noReadCaveat)
	} else {
		t.block(text, fix)
	}
}

// tryRead fetches from the end of the first partition, where there is nothing to download.
func (t *topicCheck) tryRead(ctx context.Context, leader int32) error {
	client := t.checker.client
	end, err := client.Offset(ctx, leader, t.topic.Name, 0, kafka.Latest)
	if err == nil {
		_, err = client.Fetch(ctx, leader, t.topic.Name, 0, end, 1)
	}
	return err
}

// checkCreate checks whether the gateway could create the missing topic, and with what config.
func (t *topicCheck) checkCreate(ctx context.Context) {
	manualCmd := t.command + "`"
	if problem := t.checker.sink.whyNotCreate(t.topic.Name, t.checker.sink.cfg.CreateTopics); problem != "" {
		t.block("does not exist, and "+problem, manualCmd)
		return
	}
	dryRun := t.topic
	dryRun.DryRun = true
	applied, err := t.checker.client.CreateTopic(ctx, dryRun)
	switch {
	case err == nil && t.hasRecords:
		t.describeNew(applied)
	case err == nil, errors.Is(err, kerr.TopicAlreadyExists): // a running gateway may have just created it
		t.add(preflight.OK, "does not exist yet; the gateway will create it", "")
	case errors.Is(err, kerr.TopicAuthorizationFailed), errors.Is(err, kerr.ClusterAuthorizationFailed):
		t.block("does not exist, and Create is not allowed", manualCmd+" or "+t.allowCommand("Create"))
	case kafka.Code(err) != "", errors.Is(err, kafka.ErrTooOld):
		t.block(explainCreate(t.topic.Name, t.command, err))
	default:
		t.add(preflight.Unknown, "does not exist yet; whether the gateway can create it: "+human.OneLine(err.Error()), "")
	}
}

// describeNew adds the finding for a record topic that the cluster would create with the given config.
func (t *topicCheck) describeNew(applied []kafka.Setting) {
	const text = "does not exist yet; the gateway will create it"
	config, hasRetention := createdConfig(applied)
	keepsTimes := slices.ContainsFunc(applied, func(s kafka.Setting) bool { return s.Name == timestampType })
	switch {
	case !hasRetention || !keepsTimes:
		t.add(preflight.Warning, text+", but the cluster rejects a long retention.ms or message.timestamp.type=CreateTime",
			"create the topic with the longest retention that the cluster allows, and run the check again")
		t.restamped = append(t.restamped, "records of a long outage (depending on the cluster's defaults)")
	case config.MaxAge > 0:
		t.add(preflight.OK, fmt.Sprintf("%s with a retention of %s; the cluster rejects an unlimited one", text, limitText(config.MaxAge)), "")
		t.restamped = append(t.restamped, olderThan(config.MaxAge))
	default:
		t.add(preflight.OK, text+" with unlimited retention, so that old records keep their timestamps", "")
	}
}

// checkExisting checks the replicas and config of an existing topic.
func (t *topicCheck) checkExisting(ctx context.Context, details *kafka.TopicDetails) {
	if !details.HasLeaders() {
		t.fail(kerr.LeaderNotAvailable)
		return
	}
	if !t.hasRecords {
		return
	}
	configs, err := t.checker.client.TopicConfigs(ctx, t.topic.Name)
	config, reported := configs[t.topic.Name]
	layout := human.Plural(len(details.Partitions), "partition") + ", " + human.Plural(details.Replicas, "replica")
	if reported && config.MinInSync > 0 {
		layout += fmt.Sprintf(", min.insync.replicas %d", config.MinInSync)
	}
	t.add(preflight.OK, layout, "")
	t.checkPlacements(details.Topic)
	if details.Replicas == 1 {
		t.caveats = append(t.caveats, "With one replica, delivered records are only as safe as that broker's disk.")
	}
	if details.InSync > 0 && details.InSync < config.MinInSync {
		t.checkInSync(details, config.MinInSync)
	}
	denied := details.Operations.IsKnown() && !details.Operations.Allows(kmsg.ACLOperationDescribeConfigs)
	switch {
	case reported:
		t.checkSize(config.MaxBatchBytes)
		t.checkRetention(config)
		t.checkFuture(config)
	case denied || err == nil:
		t.warnUnreadableConfig()
	default:
		t.add(preflight.Unknown, "its size limit and retention: "+human.OneLine(err.Error()), "")
		t.restamped = append(t.restamped, assumedTooOld)
	}
}

// checkPlacements checks where the streams of an existing topic put their keys.
func (t *topicCheck) checkPlacements(topic kafka.Topic) {
	sink := t.checker.sink
	inUse := sink.inUse(topic.Name)
	for i, p := range sink.placements(t.checker.cluster, topic, sink.withRecords(topic.Name, inUse)) {
		switch {
		case p.mustWait:
			problem, fix := sink.explainWait(p)
			t.add(preflight.Failed, problem, fix)
		case i >= len(inUse): // it gets no new records
		case p.needsLargerTopic(inUse):
			problem, fix := sink.explainTooSmall(p)
			t.add(preflight.Failed, problem, fix)
		case p.misplaces:
			problem, fix := p.explain()
			t.add(preflight.Warning, problem, fix)
		}
	}
}

// checkInSync adds the finding for a topic with fewer in-sync replicas than it requires.
func (t *topicCheck) checkInSync(details *kafka.TopicDetails, required int) {
	if details.Replicas >= required {
		t.fail(kerr.NotEnoughReplicas)
		return
	}
	t.add(preflight.Warning, "min.insync.replicas is above its number of replicas; depending on their version, the brokers reject all records",
		t.alterCommand(fmt.Sprintf("min.insync.replicas=%d", details.Replicas)))
	t.caveats = append(t.caveats, "Records wait on disk if the brokers reject them for min.insync.replicas.")
}

func (t *topicCheck) alterCommand(setting string) string {
	return t.checker.sink.expandHint(alterTopicCmd, requestInfo{topic: t.topic.Name}) + setting + "`"
}

var assumedTooOld = olderThan(assumedRetention) + " (unless this gateway has created their topic)"

func (t *topicCheck) warnUnreadableConfig() {
	t.add(preflight.Warning, "does not allow DescribeConfigs, so its size limit and retention are unknown", t.allowCommand("DescribeConfigs"))
	t.restamped = append(t.restamped, assumedTooOld)
}

// checkSize checks the topic's batch size limit, which is 0 if the brokers don't report it.
func (t *topicCheck) checkSize(limit int64) {
	switch {
	case limit == 0:
		t.add(preflight.Unknown, "its size limit: the brokers don't report it", "")
	case limit < metadata.MaxBatchBytes:
		t.add(preflight.Warning, fmt.Sprintf("accepts batches of up to %s bytes (max.message.bytes); a larger record goes to the dead-letter queue", human.Count(limit)),
			t.alterCommand(fmt.Sprintf("max.message.bytes=%d", metadata.MaxBatchBytes)))
	default:
		t.add(preflight.OK, fmt.Sprintf("accepts batches of up to %s bytes", human.Count(limit)), "")
	}
}

// checkRetention checks how the topic treats old records.
func (t *topicCheck) checkRetention(config kafka.TopicConfig) {
	if config.Compacted {
		t.add(preflight.Warning, "is compacted: it keeps only the latest record of each key, and rejects records without a key",
			"if consumers need every record: "+t.alterCommand("cleanup.policy=delete"))
		t.caveats = append(t.caveats, "Compaction may remove records before consumers have read them.")
	}
	times := timesOf(config)
	if !times.Replaced && times.MaxAge == 0 {
		t.add(preflight.OK, "has no age limit, so old records keep their timestamps", "")
		return
	}
	problem, fix := ExplainTimes(t.topic.Name, times, t.checker.sink.cfg.Client.Brokers[0])
	problem = fmt.Sprintf("%s (%s)", strings.TrimPrefix(problem, fmt.Sprintf("topic %q ", t.topic.Name)), times.Setting)
	switch {
	case times.Replaced:
		t.add(preflight.Warning, problem, fix)
		t.restamped = append(t.restamped, "all records")
		return
	case EndangersTimestamps(times):
		t.add(preflight.Warning, problem+", so the gateway gives older ones new timestamps", fix)
	default:
		t.add(preflight.OK, problem, "")
	}
	t.restamped = append(t.restamped, olderThan(times.MaxAge))
}

// checkFuture checks how the topic treats records with timestamps in the future. Kafka 4 limits these by
// default. The limit only affects records stamped by a wrong clock, so it does not warrant a warning.
func (t *topicCheck) checkFuture(config kafka.TopicConfig) {
	if config.MaxAhead == 0 || config.LogAppendTime {
		return
	}
	records := fmt.Sprintf("records that are dated more than %s ahead", limitText(config.MaxAhead))
	t.add(preflight.OK, fmt.Sprintf("rejects %s (%s), so the gateway gives them new timestamps", records, config.AheadSetting), "")
	t.restamped = append(t.restamped, records)
}

func olderThan(limit time.Duration) string { return "records that are older than " + limitText(limit) }

// limitText formats a timestamp limit, which is usually a whole number of days or hours.
func limitText(d time.Duration) string {
	const day = 24 * time.Hour
	switch {
	case d%day == 0:
		return human.Plural(int64(d/day), "day")
	case d%time.Hour == 0:
		return human.Plural(int64(d/time.Hour), "hour")
	}
	return human.Age(d)
}

// timestampsCaveat returns a sentence describing which records get new timestamps, or "" if none do. If there
// are several topics, it names the affected ones.
func (c *checker) timestampsCaveat() string {
	const effect = "get new timestamps, and keep the original in the header cistern.time"
	var all []string
	for records, topics := range c.restamped.All() {
		switch {
		case len(c.needs.Streams) == 1:
		case len(topics) == len(c.needs.Streams):
			records = "in every topic, " + records
		case len(topics) == 1:
			records = fmt.Sprintf("in topic %s, %s", topics[0], records)
		default:
			records = fmt.Sprintf("in topics %s and %s, %s", strings.Join(topics[:len(topics)-1], ", "), topics[len(topics)-1], records)
		}
		all = append(all, records)
	}
	switch len(all) {
	case 0:
		return ""
	case 1:
		return fmt.Sprintf("%s%s %s.", strings.ToUpper(all[0][:1]), all[0][1:], effect)
	}
	return fmt.Sprintf("These records %s: %s.", effect, strings.Join(all, "; "))
}
