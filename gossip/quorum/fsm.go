package quorum

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"cistern/gossip/base/chans"
	"cistern/gossip/base/incident"
	"cistern/gossip/controller"
	"cistern/gossip/metadata"
)

// stateMachine implements raft.FSM. It applies changes to the image and publishes each new image. It is
// deterministic, and no log entry can make it panic. Raft calls it from a single goroutine.
type stateMachine struct {
	image   atomic.Pointer[metadata.Image]
	behind  atomic.Pointer[string] // why this gateway cannot apply any more changes, or nil if it can
	site    atomic.Pointer[string] // the site ID, which is persisted so that it is known before the log is applied
	watch   *chans.Watchers
	log     *slog.Logger
	applied func(*raft.Log) // called after each change; may be nil
	store   *store          // where the site ID is persisted; may be nil
}

func newStateMachine(s *store, w *chans.Watchers, log *slog.Logger) *stateMachine {
	m := &stateMachine{store: s, watch: w, log: log}
	m.image.Store(metadata.NewImage())
	return m
}

// Apply implements raft.FSM. It returns a metadata.Result.
//
// When it reaches a change that only a newer version understands, the image stops advancing, so it is stale
// but still correct. The log is retained from that point until this gateway is upgraded.
func (m *stateMachine) Apply(l *raft.Log) any {
	if reason := m.behind.Load(); reason != nil {
		return metadata.Rejection(metadata.ErrNotAllowed, *reason)
	}
	img := m.image.Load()
	if l.Index <= img.Index { // already covered by a snapshot
		return metadata.Rejection(metadata.ErrInvalid, fmt.Sprintf("change %d was already applied", l.Index))
	}
	c, err := decodeChange(l.Data)
	if errors.Is(err, errNewer) {
		reason := fmt.Sprintf("at change %d: %v", l.Index, err)
		m.behind.Store(&reason)
		m.log.Error("this gateway cannot apply any more changes to the site metadata", "index", l.Index, "error", err)
		m.watch.Wake()
		return metadata.Rejection(metadata.ErrNotAllowed, reason)
	}
	next := img
	result := metadata.Result{}
	if err == nil {
		next, result, err = applyGuarded(img, l.Index, c)
	}
	if err != nil {
		m.log.Error("skipped an invalid change", incident.Panic.Attr(), "index", l.Index, "error", err)
		skipped := *img
		skipped.Index = l.Index
		next = &skipped
		result = metadata.Rejection(metadata.ErrInvalid, err.Error())
	}
	result.Index = l.Index
	m.publish(next)
	if m.applied != nil {
		m.applied(l)
	}
	return result
}

var keySite = []byte("cistern-site")

// publish makes img the current image. It also stores the site ID under a separate key, because a gateway has
// to announce its site right after it starts but does not apply its log until a raft leader has sent it the
// commit index.
func (m *stateMachine) publish(img *metadata.Image) {
	m.image.Store(img)
	if site := m.site.Load(); img.Site != "" && (site == nil || *site != img.Site) {
		m.site.Store(&img.Site)
		if m.store != nil {
			if err := m.store.Set(keySite, []byte(img.Site)); err != nil {
				m.log.Error("failed to store the site ID", "site", img.Site, "error", err)
			}
		}
	}
	m.watch.Wake()
}

// applyGuarded calls controller.Apply and turns a panic into an error. Every gateway has the same input, so
// every gateway gets the same error.
func applyGuarded(img *metadata.Image, index uint64, c metadata.Change) (next *metadata.Image, r metadata.Result, err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("controller: %v", p)
		}
	}()
	next, r = controller.Apply(img, index, c)
	return next, r, nil
}

// Snapshot implements raft.FSM. Images are immutable, so there is nothing to copy.
func (m *stateMachine) Snapshot() (raft.FSMSnapshot, error) {
	if reason := m.behind.Load(); reason != nil {
		return nil, fmt.Errorf("no snapshot: %s", *reason)
	}
	return imageSnapshot{m.image.Load()}, nil
}

// Restore implements raft.FSM.
func (m *stateMachine) Restore(r io.ReadCloser) error {
	defer r.Close()
	b, err := io.ReadAll(io.LimitReader(r, maxSnapshotBytes+1))
	if err != nil {
		return err
	}
	img, err := decodeImage(b)
	if err != nil {
		m.log.Error("rejected a metadata snapshot", "error", err)
		return err
	}
	m.behind.Store(nil)
	m.publish(img)
	return nil
}

type imageSnapshot struct{ img *metadata.Image }

// Persist implements raft.FSMSnapshot.
func (s imageSnapshot) Persist(to raft.SnapshotSink) error {
	b, err := encodeImage(s.img)
	if err == nil {
		_, err = to.Write(b)
	}
	if err != nil {
		return errors.Join(err, to.Cancel())
	}
	return to.Close()
}

// Release implements raft.FSMSnapshot.
func (imageSnapshot) Release() {}
