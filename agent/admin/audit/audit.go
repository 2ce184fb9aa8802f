// Package audit keeps the audit log: a [Record] of who did what, and when, for each administrative action and
// each data export.
//
// The records are stored in the stream metadata.AuditStream, which is replicated and can be drained like any
// other. However, operators often act when the site has no majority, the disk is full, or the gateway is
// stopped, and the audit log must not prevent them from fixing that. Each record is therefore written to a
// file in the data directory first, and [Log.Run] moves it to the stream when it can:
//
//	admin request ─▶ Log.Begin ─▶ audit/ID.json ─▶ Log.Run ─▶ stream ─▶ drain
//	command on a stopped gateway ─▶ Spool ─┘
//
// As a result, a crash between the append and the removal of the file leaves two records with the same ID in
// the stream.
//
// Records never contain passwords, hashes, keys, option values, payloads or error messages.
package audit

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"cistern/bridge/auth/userlist"
	"cistern/gossip/base/atomicfile"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/human"
	"cistern/gossip/base/incident"
	"cistern/gossip/base/retry"
	"cistern/gossip/base/textfile"
)

// Record is the value of a record in the audit log, as JSON.
//
// Its JSON is stored in the audit log.
type Record struct {
	ID      string    `json:"id"`
	Time    time.Time `json:"time"`
	Clock   string    `json:"clock,omitempty"` // whether Time is reliable: see status.Gateway
	Site    string    `json:"site"`
	Gateway string    `json:"gateway"` // where the action happened

	Who      string `json:"who"`                 // as far as the gateway has verified it, such as "operator anna@pc 2fJx81aQ"
	SudoUser string `json:"sudo_user,omitempty"` // who ran the command with sudo, as claimed by the command
	Via      string `json:"via"`
	From     string `json:"from,omitempty"` // the client's IP address

	Action  string `json:"action"` // such as "site.evacuate"
	Details any    `json:"details,omitempty"`
	Result  string `json:"result"`
}

// Anonymous is the Who of a client that has not authenticated.
const Anonymous = "anonymous"

// Values of Record.Via.
const (
	ViaSocket   = "socket"
	ViaSitePort = "site port"
	ViaHTTP     = "http"
	ViaKafka    = "kafka"
	ViaUpstream = "upstream"
	ViaFiles    = "files"   // a command operated on the gateway's files, or a file was edited
	ViaGateway  = "gateway" // the gateway acted automatically
)

// Values of Record.Result.
const (
	OK       = "ok"
	Failed   = "failed"
	Denied   = "denied"   // the client was not allowed to do it
	Repeated = "repeated" // the action had already been done
	Started  = "started"  // recorded at the start, because the action may run for a long time
	Unknown  = "unknown"  // the action may have taken effect: it failed midway, or the gateway exited
)

// ResultOf returns OK or Failed.
func ResultOf(err error) string {
	if err != nil {
		return Failed
	}
	return OK
}

// Users are the Details of a change of users.
type Users struct {
	Set     []string `json:"set,omitempty"` // added, or given a new password
	Removed []string `json:"removed,omitempty"`
}

// UsersOf returns the Details of changes, whose names need not be valid.
func UsersOf(changes []userlist.Change) (names Users) {
	for _, c := range changes {
		if c.IsRemoval() {
			names.Removed = append(names.Removed, fmt.Sprintf("%.256s", c.Name))
		} else {
			names.Set = append(names.Set, fmt.Sprintf("%.256s", c.Name))
		}
	}
	return names
}

// Dir is the subdirectory of the data directory that holds records that are not in the stream yet.
const Dir = "audit"

const (
	maxFiles      = 4096 // in Dir; each uses a file system block
	maxInMemory   = 1024 // records that could not be written to Dir
	scanInterval  = time.Minute
	retryInterval = time.Second
	stopTimeout   = time.Second // wait for the last ack on shutdown, so that the record is not appended again
	flushTimeout  = 2 * time.Second
	maxDelay      = 5 * time.Minute // a record that is queued for longer is reported by Problem
	repeatWindow  = time.Minute     // see AddOnce
	maxRepeats    = 256
)

// Config configures a Log.
type Config struct {
	Data          string // the data directory
	Site, Gateway string
	Clock         func() string // see Record.Clock
	Logger        *slog.Logger
}

// Stream is where a Log moves its records.
type Stream interface {
	// Append adds a record, and returns when it is acknowledged.
	Append(ctx context.Context, value []byte) error
}

// Log is the audit log of a running gateway. It is safe for concurrent use. A nil Log records nothing.
type Log struct {
	config Config
	wake   chan struct{}

	mu           sync.Mutex
	queue        []queued             // finished records that are not in the stream yet, oldest first
	moved        chan struct{}        // closed and replaced when the queue gets shorter
	writeErr     error                // of the last record that is only in memory
	appendErr    error                // of the last append
	waitingSince time.Time            // when the first record reached the head of the queue
	lost         int                  // records dropped for lack of space
	recent       map[string]time.Time // until when each record counts as a repeat; see AddEvery
	spooled      map[string]bool      // IDs of spooled records that have been queued
}

// queued is a record that is waiting to be appended to the stream.
type queued struct {
	id    string
	value []byte // nil if the record is in a file
}

// Open returns the log of a gateway, with the records that earlier processes have left in Dir.
func Open(c Config) *Log {
	l := &Log{config: c, wake: make(chan struct{}, 1), moved: make(chan struct{}), recent: map[string]time.Time{}, spooled: map[string]bool{}}
	if err := l.scan(""); err != nil {
		c.Logger.Error("the audit records of earlier runs can't be read", incident.StateLost.Attr(), "error", err)
	}
	return l
}

// scan queues the records in Dir whose IDs end with suffix.
func (l *Log) scan(suffix string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	entries, err := os.ReadDir(filepath.Join(l.config.Data, Dir))
	for _, e := range entries {
		id, isRecord := strings.CutSuffix(e.Name(), ".json")
		if !isRecord || !strings.HasSuffix(id, suffix) || l.spooled[id] {
			continue
		}
		if strings.HasSuffix(id, spoolSuffix) {
			l.spooled[id] = true // queue it only once, even if its file can't be removed
		}
		l.push(queued{id: id})
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// push adds a record to the queue. l.mu must be held.
func (l *Log) push(q queued) {
	if len(l.queue) == 0 {
		l.waitingSince = time.Now()
	}
	l.queue = append(l.queue, q)
	chans.Wake(l.wake)
}

// spoolSuffix is appended to the IDs of records written by Spool. A running gateway scans only for these,
// because other files may belong to actions in progress.
const spoolSuffix = "-cli"

// Spool writes a record to a gateway's data directory. The gateway adds it to the stream when it starts, or
// within a minute if it is already running. Spool sets ID and Time, and the gateway fills in Site and
// Gateway. Errors come from the file system.
func Spool(data string, r Record) error {
	r.stamp()
	r.ID += spoolSuffix
	return write(data, r.ID, r.encode())
}

// stamp sets Time and ID. IDs sort by time, so that files are moved to the stream in order.
func (r *Record) stamp() {
	r.Time = time.Now().UTC()
	r.ID = fmt.Sprintf("%016x-%s", uint64(r.Time.UnixNano()), strings.ToLower(rand.Text()[:8]))
}

func (r Record) encode() []byte {
	value, err := json.Marshal(r)
	if err != nil { // only the details can cause that
		r.Details = nil
		return r.encode()
	}
	return value
}

func recordPath(data, id string) string { return filepath.Join(data, Dir, id+".json") }

func write(data, id string, value []byte) error {
	if err := atomicfile.MkdirAll(filepath.Join(data, Dir), 0o700); err != nil {
		return err
	}
	return atomicfile.WriteBytes(recordPath(data, id), value)
}

// Add records a finished action, and returns when the record is durable. It sets ID, Time, Clock, Site and
// Gateway. If the record can't be written, it stays in memory, and Problem reports that.
func (l *Log) Add(r Record) {
	if l != nil {
		l.complete(&r)
		l.finish(&r)
	}
}

// AddOnce is like Add, but does nothing if it has added an identical record in the last minute.
func (l *Log) AddOnce(r Record) { l.AddEvery(repeatWindow, r) }

// AddEvery is like Add, but adds identical records at most once per interval. From is not compared,
// because one client can have any number of addresses.
func (l *Log) AddEvery(interval time.Duration, r Record) {
	if l == nil {
		return
	}
	anywhere := r
	anywhere.From = ""
	key := string(anywhere.encode())
	now := time.Now()
	l.mu.Lock()
	if len(l.recent) >= maxRepeats {
		l.recent = map[string]time.Time{}
	}
	isRepeat := now.Before(l.recent[key])
	if !isRepeat {
		l.recent[key] = now.Add(interval)
	}
	l.mu.Unlock()
	if !isRepeat {
		l.Add(r)
	}
}

// pendingKey is the context key for a *pending.
type pendingKey struct{}

// pending is the record of an action in progress.
type pending struct {
	log    *Log
	record Record
}

// Begin starts the record of an action. The caller must pass the returned context to SetDetails before it
// changes anything, and call finish with the result. If the gateway exits between those two calls, the result
// is Unknown.
func (l *Log) Begin(ctx context.Context, r Record) (_ context.Context, finish func(result string)) {
	if l == nil {
		return ctx, func(string) {}
	}
	p := &pending{l, r}
	l.complete(&p.record)
	p.record.Result = Unknown
	return context.WithValue(ctx, pendingKey{}, p), func(result string) {
		p.record.Result = result
		l.finish(&p.record)
	}
}

// SetDetails sets the Details of the action that ctx belongs to, if any, and makes its record durable. Only
// the goroutine that has called Begin may call it.
func SetDetails(ctx context.Context, details any) {
	if p, ok := ctx.Value(pendingKey{}).(*pending); ok {
		p.record.Details = details
		_ = p.log.write(p.record.ID, p.record.encode()) // finish tries again, and reports the error
	}
}

func (l *Log) complete(r *Record) {
	r.stamp()
	r.Clock = l.config.Clock()
	r.Site = l.config.Site
	r.Gateway = l.config.Gateway
}

var errTooMany = fmt.Errorf("%d records are queued in the data directory", maxFiles)

func (l *Log) write(id string, value []byte) error {
	l.mu.Lock()
	full := len(l.queue) >= maxFiles
	l.mu.Unlock()
	if full {
		return errTooMany
	}
	return write(l.config.Data, id, value)
}

// finish stores a complete record, and queues it for the stream.
func (l *Log) finish(r *Record) {
	value := r.encode()
	l.config.Logger.Info("audit", "action", r.Action, "who", r.Who, "via", r.Via, "from", r.From, "result", r.Result, "id", r.ID)
	err := l.write(r.ID, value)
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case err == nil:
		l.push(queued{id: r.ID})
	case l.inMemory() < maxInMemory:
		l.push(queued{r.ID, value})
		l.writeErr = err
	default:
		l.lost++
	}
}

// inMemory returns the number of queued records that have no file. l.mu must be held.
func (l *Log) inMemory() (n int) {
	for _, q := range l.queue {
		if q.value != nil {
			n++
		}
	}
	return n
}

// Run moves records to the stream until ctx is canceled.
func (l *Log) Run(ctx context.Context, stream Stream) error {
	appendCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(stopTimeout, cancel) })()
	for ctx.Err() == nil {
		l.mu.Lock()
		next := slices.Clone(l.queue[:min(1, len(l.queue))])
		l.mu.Unlock()
		if len(next) == 0 {
			select {
			case <-l.wake:
			case <-time.After(retry.UntilNext(scanInterval)):
				_ = l.scan(spoolSuffix) // an unreadable directory also fails the next write, which is reported
			case <-ctx.Done():
			}
			continue
		}
		err := l.move(appendCtx, next[0], stream)
		l.mu.Lock()
		l.appendErr = err
		if err == nil {
			close(l.moved)
			l.queue = l.queue[1:]
			l.moved = make(chan struct{})
			l.waitingSince = time.Now()
		}
		l.mu.Unlock()
		if err != nil {
			_ = retry.Sleep(ctx, retryInterval)
		}
	}
	return nil
}

// move appends a record to the stream, and removes its file.
func (l *Log) move(ctx context.Context, q queued, stream Stream) error {
	path := recordPath(l.config.Data, q.id)
	value := q.value
	if value == nil {
		var r Record
		text, err := textfile.Read(path, maxRecordBytes)
		if err = cmp.Or(err, json.Unmarshal(text, &r)); err != nil { // it must not block the records behind it
			l.config.Logger.Error("an audit record can't be read", incident.StateLost.Attr(), "file", path+".damaged", "error", err)
			_ = os.Rename(path, path+".damaged") // otherwise the next start reports it again
			return nil
		}
		value = text
		if r.Gateway == "" {
			r.Site = l.config.Site
			r.Gateway = l.config.Gateway
			value = r.encode()
		}
	}
	if err := stream.Append(ctx, value); err != nil {
		return err
	}
	_ = os.Remove(path) // otherwise the next start appends it again
	return nil
}

// maxRecordBytes is larger than any record, and smaller than the stream's limit.
const maxRecordBytes = 512 << 10

// Flush waits briefly for all finished records to reach the stream, so that a reader sees them.
func (l *Log) Flush(ctx context.Context) {
	if l == nil {
		return
	}
	_ = l.scan(spoolSuffix) // as in Run
	ctx, cancel := context.WithTimeout(ctx, flushTimeout)
	defer cancel()
	for ctx.Err() == nil {
		l.mu.Lock()
		empty := len(l.queue) == 0
		moved := l.moved
		l.mu.Unlock()
		if empty {
			return
		}
		_ = chans.Await(ctx, moved)
	}
}

// Problem describes records that were lost or are overdue in the stream. It returns "" if there are none.
func (l *Log) Problem() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch n := l.inMemory(); {
	case l.lost > 0:
		return fmt.Sprintf("%s could not be stored since the gateway started: %v", human.Plural(l.lost, "record"), l.writeErr)
	case n > 0:
		return fmt.Sprintf("%s only in memory: %v", human.Plural(n, "record"), l.writeErr)
	case len(l.queue) > 0 && time.Since(l.waitingSince) > maxDelay:
		return fmt.Sprintf("%s not in the stream yet: %v", human.Plural(len(l.queue), "record"), cmp.Or(l.appendErr, errNoAck))
	}
	return ""
}

var errNoAck = errors.New("the site does not acknowledge them")
