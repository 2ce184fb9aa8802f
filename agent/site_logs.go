package agent

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/agent/centre"
	"cistern/agent/process"
	"cistern/bridge/drain"
	"cistern/gossip/metadata"
	"cistern/gossip/quorum"
	"cistern/segstore"
	"cistern/segstore/forward"
	"cistern/segstore/replica"
)

// ownerKey is the key for the owner of the logs in a data folder: a site, or the gateway itself. Offsets, epochs and
// sequence numbers are valid only for that owner. If the owner changes, the gateway sets the logs aside and begins
// empty ones. The drain still sends the records that were set aside.
const ownerKey = "site/of"

// logOwner is the value of ownerKey.
type logOwner struct {
	IsSite  bool   `msgpack:"member"`
	Site    string `msgpack:"site"`    // random id of the site; "" stands for the next site that the gateway joins
	Gateway string `msgpack:"gateway"` // name of the gateway; if it is "", the next start sets the logs aside
	// Logs is a random name that changes when logs are set aside. The site then treats the gateway like one with a new
	// card.
	Logs string `msgpack:"logs"`
	// SetAside are complete logs of sites that are set aside on this card. So the site can see that
	// their records are not lost.
	SetAside []metadata.Logs `msgpack:"aside,omitempty"`
}

func loadOwner(state *segstore.State) (o logOwner, err error) {
	if b := state.Get(ownerKey); len(b) > 0 {
		if err := msgpack.Unmarshal(b, &o); err != nil {
			return o, fmt.Errorf("the owner of the logs (%s) can't be read: %w", ownerKey, err)
		}
	}
	return o, nil
}

func (o *logOwner) save(state *segstore.State) error {
	b, err := msgpack.Marshal(o)
	if err != nil {
		return err
	}
	return state.PutSync(ownerKey, b)
}

// claimLogsWithoutSite makes a gateway without a site the owner of its logs. It sets the logs of a former site aside.
func (a *Agent) claimLogsWithoutSite() error {
	state := a.store.State()
	o, err := loadOwner(state)
	if err != nil || !o.IsSite {
		return err
	}
	a.saveLastCursors(&o)
	if err := a.beginLogs(&o, func(metadata.StreamConfig) bool { return false }); err != nil {
		return err
	}
	o.IsSite, o.Site = false, ""
	return o.save(state)
}

// beginLogs sets the logs aside, except the streams that keep selects, and begins empty ones. The site gets another store
// ID for these.
func (a *Agent) beginLogs(o *logOwner, keep func(metadata.StreamConfig) bool) error {
	isComplete := o.IsSite && len(replica.Unclean(a.store)) == 0
	if o.IsSite && isRemovedCleanly(a.store.State(), o.Site) {
		if err := replica.TruncateUnconfirmed(a.store); err != nil {
			return err
		}
	}
	if err := a.setAside(keep); err != nil {
		return err
	}
	if isComplete {
		all := append(o.SetAside, metadata.Logs{Store: a.storeName(o), Incarnation: a.store.Incarnation() * metadata.StartStep})
		o.SetAside = all[max(0, len(all)-metadata.AsideMax):]
	}
	o.Logs = rand.Text()[:8]
	return nil
}

// setAside sets all streams aside but those that keep selects, and removes streams without
// records.
func (a *Agent) setAside(keep func(metadata.StreamConfig) bool) error {
	if err := a.addParkedCursors(); err != nil {
		return err
	}
	for _, c := range a.store.Streams() {
		if metadata.IsOfGateway(c.Name) || keep(c) {
			continue
		}
		aside, err := replica.FreeName(a.store, c.Name)
		if err != nil {
			return err
		}
		if aside != "" {
			a.log.Warn("records from before this gateway changed its site were set aside, and will be drained", "stream", metadata.Origin(c.Name), "kept_as", aside)
		}
	}
	_, err := a.store.State().Drop(forward.PositionKeys, func(key string) bool {
		stream, _, _ := strings.Cut(strings.TrimPrefix(key, forward.PositionKeys), "/")
		_, isParked := a.store.Stream(metadata.ParkedPrefix + stream)
		return !isParked
	})
	return errors.Join(err, a.store.ForgetUnclean()) // the new logs are empty, so they lack no records
}

// addParkedCursors saves a drain cursor for each parked log, at the first record that the partition's leader does not have
// yet.
func (a *Agent) addParkedCursors() error {
	if err := forward.SkipReplicated(a.store); err != nil {
		return err
	}
	for _, log := range a.store.Logs() {
		if p := log.Partition(); strings.HasPrefix(p.Stream, metadata.ParkedPrefix) {
			if err := a.store.State().PutSync(drain.StateKey(p), drain.EncodeCursor(drain.NewCursor(log.Released()))); err != nil {
				return err
			}
		}
	}
	return nil
}

// saveLastCursors calls saveCursors with the metadata in the quorum's file, if that is of the site that owns the logs. It is
// for a stopped quorum.
func (a *Agent) saveLastCursors(of *logOwner) {
	r, err := quorum.Inspect(a.quorumDir())
	switch {
	case err == nil && (r.Site == of.Site || of.Site == ""):
		a.saveCursors(metadata.NewImage(), r.Image)
	case err != nil && !errors.Is(err, fs.ErrNotExist):
		a.log.Warn("the quorum's file can't be read: this gateway may have only drain cursors of some minutes ago", "error", err)
	}
}

// saveCursors calls centre.SaveCursors.
func (a *Agent) saveCursors(before, image *metadata.Image) {
	if err := centre.SaveCursors(a.store, a.config.Gateway.Name, before, image); err != nil {
		a.log.Warn("drain cursors can't be saved: if this gateway leaves the site now, records may arrive twice", "error", err)
	}
}

func (a *Agent) quorumDir() string { return filepath.Join(a.config.Gateway.Data, "quorum") }

// forgetFormerName removes the quorum's file if it has another name for this gateway. Then the gateway was renamed, or runs
// from a copy of another one's card. It joins the site as a new gateway.
func (a *Agent) forgetFormerName() error {
	o, err := loadOwner(a.store.State())
	name := a.config.Gateway.Name
	if err != nil || o.Gateway == "" || o.Gateway == name {
		return err
	}
	r, err := quorum.Inspect(a.quorumDir())
	if err != nil || slices.ContainsFunc(r.Servers, func(x quorum.Server) bool { return x.Name == name }) {
		return nil // quorum.Open reports errors
	}
	a.log.Warn("this folder is of a gateway with another name: this one joins the site as a new gateway", "name", name, "was", o.Gateway)
	return quorum.Forget(a.quorumDir())
}

// claimLogs sets aside logs that don't belong to the site. Parked records of its streams stay: they are sent to the leaders
// there.
func (s *site) claimLogs() (err error) {
	state, id, name := s.a.store.State(), s.quorum.Site(), s.a.config.Gateway.Name
	if s.owner, err = loadOwner(state); err != nil {
		return err
	}
	o := &s.owner
	if !o.IsSite {
		if err := s.a.saveRetained(); err != nil {
			return err
		}
	}
	left := id == "" && len(state.Get(removedKey)) > 0 // the site has gone on without records that only this gateway has
	switch {
	case o.IsSite && o.Site == "" && id != "": // the site was recovered
		o.Site, o.Gateway = id, name
	case !o.IsSite || o.Gateway != name || left:
		if err := s.a.beginLogs(o, s.a.canKeepParked); err != nil {
			return err
		}
		o.IsSite, o.Site, o.Gateway = true, "", name
	default:
		return nil
	}
	return o.save(state)
}

// canKeepParked reports whether c is the parked log of a stream with the same lane in the configuration, and no fewer
// partitions.
func (a *Agent) canKeepParked(c metadata.StreamConfig) bool {
	name, isParked := strings.CutPrefix(c.Name, metadata.ParkedPrefix)
	of, known := a.config.Stream(name)
	return isParked && known && of.Partitions >= c.Partitions && of.Lane == c.Lane
}

// checkOwner checks whether the logs belong to the site with this id. If they belong to another one, it returns
// process.ErrRestart: the next start sets them aside, before any part uses them.
func (s *site) checkOwner(id string) error {
	switch s.owner.Site {
	case id:
		return nil
	case "":
		s.owner.Site = id
		return s.owner.save(s.a.store.State())
	}
	s.a.log.Warn("this gateway has joined another site", "id", id, "was", s.owner.Site)
	return s.restartWithoutLogs()
}

// restartWithoutLogs has the next start set the logs aside, and returns process.ErrRestart.
func (s *site) restartWithoutLogs() error {
	o, err := loadOwner(s.a.store.State())
	if err == nil {
		o.Gateway = ""
		err = o.save(s.a.store.State())
	}
	return errors.Join(err, process.ErrRestart)
}

// storeName returns the store ID with which this gateway registers its logs.
func (a *Agent) storeName(o *logOwner) string {
	name := fmt.Sprintf("%x", a.store.ID())
	if o.Logs != "" {
		name += "-" + o.Logs
	}
	return name
}

// drainForeignStreams drains streams that were set aside. It removes a stream when retention has deleted all of its
// records.
func (a *Agent) drainForeignStreams() error {
	var errs []error
	for _, c := range a.store.Streams() {
		if metadata.IsForeign(c.Name) {
			errs = append(errs, a.drainForeignStream(c))
		}
	}
	return errors.Join(errs...)
}

func (a *Agent) drainForeignStream(c metadata.StreamConfig) error {
	logs := make([]*segstore.Log, c.Partitions)
	for n := range logs {
		logs[n] = a.store.Log(metadata.PartitionID{Stream: c.Name, Partition: int32(n)})
	}
	isEmpty := !slices.ContainsFunc(logs, func(log *segstore.Log) bool { return log.StartOffset() < log.EndOffset() })
	for _, log := range logs {
		switch {
		case a.drain == nil:
		case isEmpty:
			<-a.drain.Remove(log.Partition())
		case !a.drainsHere(log.Partition()) && c.Drains():
			if err := a.addDrain(log, a.term(log)); err != nil {
				return err
			}
		}
	}
	if isEmpty {
		return a.store.Remove(c.Name)
	}
	return nil
}
