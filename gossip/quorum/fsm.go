package quorum

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"cistern/gossip/base/incident"
	"cistern/gossip/base/retry"
	"cistern/gossip/controller"
	"cistern/gossip/metadata"
)

// machine implements raft.FSM. It applies changes to the image and publishes each
// new image. The result is the same on every gateway, and no log entry makes it
// panic. Raft calls it from one goroutine.
type machine struct {
	image   atomic.Pointer[metadata.Image]
	behind  atomic.Pointer[string] // why no further changes can be applied here; nil: they can
	site    atomic.Pointer[string] // the site's ID, durable; known before the log is applied
	watch   *retry.Watchers
	log     *slog.Logger
	applied func(*raft.Log) // called after each change; may be nil
	store   *store          // stores site; nil: site is not stored
}

func newMachine(s *store, w *retry.Watchers, log *slog.Logger) *machine {
	m := &machine{store: s, watch: w, log: log}
	m.image.Store(metadata.NewImage())
	return m
}

// Apply implements raft.FSM; it returns a metadata.Result.
//
// At a change that only newer versions understand, the image stops: it stays
// correct but old. The log is kept from there on until this gateway is updated.
func (m *machine) Apply(l *raft.Log) any {
	if why := m.behind.Load(); why != nil {
		return metadata.Refusal(metadata.ErrNotAllowed, *why)
	}
	img := m.image.Load()
	if l.Index <= img.Index { // a snapshot had it
		return metadata.Refusal(metadata.ErrInvalid, fmt.Sprintf("change %d was made before", l.Index))
	}
	c, err := decodeChange(l.Data)
	if errors.Is(err, errNewer) {
		why := fmt.Sprintf("at change %d: %v", l.Index, err)
		m.behind.Store(&why)
		m.log.Error("this gateway can't apply further changes of the site's metadata", "index", l.Index, "error", err)
		m.watch.Wake()
		return metadata.Refusal(metadata.ErrNotAllowed, why)
	}
	next, result := img, metadata.Result{}
	if err == nil {
		next, result, err = applyGuarded(img, l.Index, c)
	}
	if err != nil {
		m.log.Error("an invalid change was skipped", incident.Panic.Attr(), "index", l.Index, "error", err)
		skipped := *img
		skipped.Index = l.Index
		next, result = &skipped, metadata.Refusal(metadata.ErrInvalid, err.Error())
	}
	result.Index = l.Index
	m.publish(next)
	if m.applied != nil {
		m.applied(l)
	}
	return result
}

var keySite = []byte("cistern-site")

// publish makes an image the current one. The site's ID is also stored under a key
// of its own: a gateway applies its log only after a raft leader has sent the
// commit index, and has to announce its site before.
func (m *machine) publish(img *metadata.Image) {
	m.image.Store(img)
	if site := m.site.Load(); img.Site != "" && (site == nil || *site != img.Site) {
		m.site.Store(&img.Site)
		if m.store != nil {
			if err := m.store.Set(keySite, []byte(img.Site)); err != nil {
				m.log.Error("the site's ID could not be stored", "site", img.Site, "error", err)
			}
		}
	}
	m.watch.Wake()
}

// applyGuarded calls controller.Apply and turns a panic into an error. The error
// is the same on every gateway, because the input is.
func applyGuarded(img *metadata.Image, index uint64, c metadata.Change) (next *metadata.Image, r metadata.Result, err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("controller: %v", p)
		}
	}()
	next, r = controller.Apply(img, index, c)
	return next, r, nil
}

// Snapshot implements raft.FSM. The image never changes, so there is nothing
// to copy.
func (m *machine) Snapshot() (raft.FSMSnapshot, error) {
	if why := m.behind.Load(); why != nil {
		return nil, fmt.Errorf("no snapshot: %s", *why)
	}
	return imageSnapshot{m.image.Load()}, nil
}

// Restore implements raft.FSM.
func (m *machine) Restore(r io.ReadCloser) error {
	defer r.Close()
	b, err := io.ReadAll(io.LimitReader(r, snapshotBytesMax+1))
	if err != nil {
		return err
	}
	img, err := decodeImage(b)
	if err != nil {
		m.log.Error("a snapshot of the metadata was refused", "error", err)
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
