package retained

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/gossip/base/human"
	"cistern/gossip/base/loglimit"
	"cistern/gossip/base/metric"
	"cistern/gossip/base/quota"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/table"
)

// Limits on retained messages.
const (
	MaxTableBytes = 16 << 20                    // size of the table: topics, payloads, and about 100 bytes of overhead per message
	MaxValueBytes = metadata.MaxLargeBatchBytes // size of one message in the table; large enough for any record

	// Messages may fill the table up to maxMessagesBytes. The rest is headroom for positions and for leaders
	// that write concurrently.
	maxMessagesBytes = MaxTableBytes / 32 * 31
	// If a message larger than maxSmallBytes does not fit, the table keeps only the location of its record.
	maxSmallBytes = 64 << 10

	maxRecentBytes  = 8 << 20 // size of the recent set
	maxRecentInline = 4 << 10 // larger payloads are left out of the recent set and read from the log on delivery
)

// Table holds the latest value of each key, replicated to all gateways of the site. It is implemented by
// table.Table.
type Table interface {
	Get(key string) (value []byte, ok bool)
	Range(prefix string) iter.Seq2[string, []byte]
	PutAll(ctx context.Context, changes []table.Change)
}

// Config configures an Index.
type Config struct {
	Table Table
	Logs  func(metadata.PartitionID) (fanout.Log, error) // opens the log of any partition

	// RescueDir is the directory in which Rescue saves messages. If it is empty, they are kept only in
	// memory. It requires Store.
	RescueDir string

	// Only Run uses these.
	Store *segstore.Store                 // the logs on this gateway
	Leads func(metadata.PartitionID) bool // reports whether this gateway leads a partition; nil if it leads all
	// IsSplit reports whether a topic's messages may be spread over several partitions. It is nil if they
	// never are.
	IsSplit func(topic string) bool

	Report  func(quota.Shortage) // if nil, shortages are only counted
	Metrics *metrics.Set         // defaults to a new set
	Logger  *slog.Logger         // defaults to slog.Default()
}

// Index holds the retained messages of all topics. It implements fanout.Retained.
type Index struct {
	c        Config
	limiter  *loglimit.Logger
	rejected *metrics.Counter // messages that were not retained because the table is full
	missed   *metrics.Counter // messages that a new subscriber missed; the same counter as fanout.Config.Missed

	unstoredAdded chan struct{} // signaled when an unstored message is added
	rescued       rescued

	mu     sync.Mutex
	recent map[string]value // by topic: messages and deletions that the table may not have yet
	topics []string         // sorted keys of recent
	bytes  int              // total size of recent
	limit  quota.Limit      // limits recent

	problem   string // describes the last message that did not fit
	problemAt time.Time

	catchUpMu sync.Mutex
	caughtUp  map[metadata.PartitionID]int64 // the next offset for CatchUp to read in each partition

	// Only Run uses these.
	led      map[metadata.PartitionID]*progress // progress in the partitions that this gateway leads
	expiries map[expiring]time.Time             // when these messages expire

	fillRetryAt time.Time // see fillGaps
}

// New returns an Index that holds the messages in the table and in Config.RescueDir.
func New(c Config) *Index {
	c.Logger = cmp.Or(c.Logger, slog.Default())
	c.Metrics = cmp.Or(c.Metrics, metrics.NewSet())
	i := &Index{c: c, limiter: loglimit.New(c.Logger),
		unstoredAdded: make(chan struct{}, 1), recent: map[string]value{}, caughtUp: map[metadata.PartitionID]int64{}, led: map[metadata.PartitionID]*progress{},
		rescued: rescued{added: make(chan struct{}, 1), values: map[string]value{}, unsaved: map[string]value{},
			ranges: map[metadata.PartitionID]rescuedRange{}, files: rescueFiles{dir: c.RescueDir}},
		limit:    quota.Limit{Resource: "new retained messages (" + human.Bytes(maxRecentBytes) + ")", Spare: maxRecentBytes / 32, Report: c.Report},
		rejected: metric.Counter(c.Metrics, "cistern_mqtt_retained_rejected_total", "Messages that were not retained because there are too many."),
		missed:   fanout.MissedCounter(c.Metrics)}
	if c.RescueDir != "" {
		i.loadRescued()
	}
	return i
}

// positionKey returns the table key for a partition's position. It starts with a zero byte, which topics
// cannot contain.
func positionKey(p metadata.PartitionID) string {
	return "\x00" + p.Stream + "/" + strconv.Itoa(int(p.Partition))
}

func isPosition(key string) bool { return key[0] == 0 }

// From implements fanout.Retained.
func (i *Index) From(p metadata.PartitionID) int64 {
	from, _ := i.position(p)
	return from
}

// position returns the offset up to which the table covers a partition's retained messages. If the table has
// no position yet, known is false, and the log must be read starting at offset.
func (i *Index) position(p metadata.PartitionID) (offset int64, known bool) {
	if v, ok := i.c.Table.Get(positionKey(p)); ok && len(v) == 8 {
		return int64(binary.BigEndian.Uint64(v)), true
	}
	if i.c.Store != nil {
		if log := i.c.Store.Log(p); log != nil {
			return log.StartOffset(), false
		}
	}
	return 0, false
}

// committedPosition returns the offset below which a partition's messages are committed to the table, or -1
// if that is not known.
func (i *Index) committedPosition(p metadata.PartitionID) int64 {
	if offset, known := i.position(p); known {
		return offset
	}
	return -1
}

// positions returns the positions of all partitions as bytes, to detect changes.
func (i *Index) positions() (all []byte) {
	for _, v := range i.c.Table.Range("\x00") {
		all = append(all, v...)
	}
	return all
}

// Observe implements fanout.Retained.
func (i *Index) Observe(m *record.Message) {
	kind := kindOf(m)
	if len(m.Payload) > maxRecentInline {
		kind = kindInLog
	}
	v := encode(m, kind)
	i.mu.Lock()
	defer i.mu.Unlock()
	old := i.recent[m.Topic]
	if !v.isNewer(old) {
		return
	}
	if kind == kindInline && i.bytes+i.growth(m.Topic, v) > maxRecentBytes { // no space for the payload
		v = encode(m, kindInLog)
	}
	i.putRecent(m, v)
}

// growth returns the number of bytes by which storing v for topic would grow the recent set. i.mu must be
// held.
func (i *Index) growth(topic string, v value) int {
	if old, known := i.recent[topic]; known {
		return len(v) - len(old)
	}
	return entryBytes + len(topic) + len(v)
}

// putRecent stores the value of m in the recent set, unless its topic is new and there is no space. i.mu must
// be held.
func (i *Index) putRecent(m *record.Message, v value) {
	size := i.growth(m.Topic, v)
	if _, known := i.recent[m.Topic]; !known {
		if i.bytes+size > maxRecentBytes && !i.admitRecent(m, size) {
			i.reject(m.Topic, reasonNoSpace)
			return
		}
		at, _ := slices.BinarySearch(i.topics, m.Topic)
		i.topics = slices.Insert(i.topics, at, m.Topic)
	}
	i.recent[m.Topic] = v
	i.bytes += size
}

// entryBytes is the memory overhead per topic in the recent set.
const entryBytes = 100

// reject counts and reports a message that cannot be retained. i.mu must be held.
func (i *Index) reject(topic, reason string) {
	i.rejected.Inc()
	i.reportProblem(topic, "was not retained: "+reason)
}

// reportProblem records a message that did not fit, for Problem to report, and logs at most one per minute.
// i.mu must be held.
func (i *Index) reportProblem(topic, text string) {
	i.problem = fmt.Sprintf("the message on topic %.200q %s", topic, text)
	i.problemAt = time.Now()
	i.limiter.Log("no space", slog.LevelWarn, "mqtt: "+i.problem, "rejected", i.rejected.Get())
}

// problemTTL is how long Problem keeps reporting a message. It is long because devices may publish retained
// messages infrequently.
const problemTTL = 24 * time.Hour

// Problem describes the last message that did not fit, or returns "" if there is none.
func (i *Index) Problem() string {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.problem == "" || time.Since(i.problemAt) >= problemTTL {
		return ""
	}
	return fmt.Sprintf("%s (not retained since startup: %d)", i.problem, i.rejected.Get())
}

// prune removes from memory the messages that the table now covers.
func (i *Index) prune() {
	i.cleanUpRescued()
	i.removeRecentIf(func(_ string, v value) bool { return i.isCovered(v) })
}

func (i *Index) removeRecentIf(isObsolete func(topic string, v value) bool) {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.topics = slices.DeleteFunc(i.topics, func(topic string) bool {
		remove := isObsolete(topic, i.recent[topic])
		if remove {
			i.removeRecent(topic)
		}
		return remove
	})
}

// isCovered reports whether the table covers the record of a recent message, in which case the table's value
// is authoritative.
func (i *Index) isCovered(v value) bool {
	if v == nil {
		return true
	}
	p, _ := v.header()
	position, known := i.position(p.partition)
	return known && p.offset < position && !v.isUnstored()
}

// latest returns the newest value of a topic, or nil.
func (i *Index) latest(topic string) value {
	i.mu.Lock()
	recent := i.recent[topic]
	i.mu.Unlock()
	if rescued := i.rescued.get(topic); recent == nil || (rescued != nil && !recent.isNewer(rescued)) {
		recent = rescued // for the same record, the recent value may hold only its location
	}
	covered := i.isCovered(recent) // must come before Table.Get
	stored, _ := i.c.Table.Get(topic)
	if covered || !recent.isNewer(stored) {
		return stored
	}
	return recent
}

// Get implements fanout.Retained. If the message is in a log that is currently unavailable, Get returns nil
// and counts the message as missed, so that it does not hold up the subscriber's other messages.
func (i *Index) Get(topic string) *record.Message { return i.load(topic, i.latest(topic)) }

// Peek is like Get, but for an observer: it never counts a message as missed.
func (i *Index) Peek(topic string) *record.Message {
	m, _ := i.read(topic, i.latest(topic))
	return m
}

// Has reports whether a topic has a retained message. It never reads a log, so it may return true for a
// large message that has expired.
func (i *Index) Has(topic string) bool {
	v := i.latest(topic)
	if p, _ := v.header(); p.kind == kindInLog {
		return true
	}
	m, _ := i.read(topic, v)
	return m != nil
}

// load returns the message for a value, with the same behavior as Get.
func (i *Index) load(topic string, v value) *record.Message {
	m, err := i.read(topic, v)
	if err != nil && !errors.Is(err, segstore.ErrUnknownStream) {
		i.missed.Inc()
	}
	return m
}

// read returns the message for a value, or nil if there is none. Errors come from reading its log.
func (i *Index) read(topic string, v value) (m *record.Message, err error) {
	switch p, _ := v.header(); p.kind {
	case kindInline:
		m = v.message(topic)
	case kindInLog:
		var log fanout.Log
		if log, err = i.c.Logs(p.partition); err == nil {
			m, err = fanout.Find(log, p.partition, p.offset)
		}
	}
	if m == nil || m.Topic != topic || m.Expired(time.Now()) {
		return nil, err
	}
	return m, nil
}

// Match implements fanout.Retained.
func (i *Index) Match(filter string) (topics []string) {
	prefix, isTopic := literalPrefix(filter)
	if isTopic {
		if i.latest(filter) != nil {
			topics = append(topics, filter)
		}
		return topics
	}
	topics = append(i.matchRecent(prefix, filter), i.rescued.match(filter)...) // before the table, since an update may move a topic there concurrently
	slices.Sort(topics)
	topics = slices.Compact(topics)
	recent := topics
	for topic := range i.c.Table.Range(prefix) {
		if _, isRecent := slices.BinarySearch(recent, topic); !isRecent && !isPosition(topic) && packet.Match(filter, topic) {
			topics = append(topics, topic)
		}
	}
	return topics
}

// matchRecent returns the sorted topics in the recent set that start with prefix and match filter.
func (i *Index) matchRecent(prefix, filter string) (topics []string) {
	i.mu.Lock()
	defer i.mu.Unlock()
	first, _ := slices.BinarySearch(i.topics, prefix)
	for _, topic := range i.topics[first:] {
		if !strings.HasPrefix(topic, prefix) {
			break
		}
		if packet.Match(filter, topic) {
			topics = append(topics, topic)
		}
	}
	return topics
}

// literalPrefix returns the prefix shared by all topics that match filter. isTopic is true if filter has no
// wildcards.
func literalPrefix(filter string) (prefix string, isTopic bool) {
	i := strings.IndexAny(filter, "+#")
	if i < 0 {
		return filter, true
	}
	if filter[i] == '#' { // a/# also matches a
		return strings.TrimSuffix(filter[:i], "/"), false
	}
	return filter[:i], false
}

// Count returns the number of topics with a retained message.
func (i *Index) Count() (n int) {
	retained := func(v value) bool {
		p, _ := v.header()
		return p.kind == kindInline || p.kind == kindInLog
	}
	for topic, v := range i.c.Table.Range("") {
		if !isPosition(topic) && retained(v) {
			n++
		}
	}
	i.mu.Lock()
	defer i.mu.Unlock()
	for topic, v := range i.recent {
		stored, _ := i.c.Table.Get(topic)
		switch {
		case retained(v) && !retained(stored):
			n++
		case !retained(v) && retained(stored):
			n--
		}
	}
	return n
}
