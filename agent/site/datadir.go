package site

import (
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/agent/config"
	"cistern/agent/host/process"
	"cistern/agent/kept"
	"cistern/gossip"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/human"
	"cistern/gossip/base/incident"
	"cistern/gossip/metadata"
	"cistern/gossip/quorum"
	"cistern/segstore"
	"cistern/segstore/replica"
)

// Dir is a gateway's data directory, with its journal open.
type Dir struct {
	Config *config.Config
	Store  *segstore.Store
	Logger *slog.Logger
	// SaveCursors saves the site's drain cursors in the store, so that the drain can continue without the
	// site.
	SaveCursors func(before, image *metadata.Image) error
	// SaveTables saves the retained messages and the users of a standalone gateway, before its logs are orphaned.
	SaveTables func() error
	// SaveSignedUsers saves the users that operators have signed, before a site's logs are orphaned.
	SaveSignedUsers func() error
}

// ownerKey is the state key for the owner of the logs in a data directory: a site, or the gateway itself.
// Offsets, epochs and sequence numbers are only valid for that owner. If the owner changes, the gateway
// orphans the logs and starts empty ones. The drain still sends the orphaned records. The key is part of the
// on-disk format.
const ownerKey = "site/owner"

// logOwner is the value of ownerKey.
type logOwner struct {
	IsSite  bool   `msgpack:"member"`
	Site    string `msgpack:"site"`    // the site's random ID; "" means the next site that the gateway joins
	Gateway string `msgpack:"gateway"` // the gateway's name; if "", the next start orphans the logs
	// Logs is a random name that changes whenever logs are orphaned. The site then treats the gateway as if
	// it had a new disk.
	Logs string `msgpack:"logs"`
	// Orphans lists the complete logs of a site that are orphaned on this disk, so that the site can tell
	// that their records are not lost.
	Orphans []metadata.Logs `msgpack:"orphans,omitempty"`
	// OrphanedOffsets is the result of sumOffsets for the last of Orphans.
	OrphanedOffsets int64 `msgpack:"orphaned_offsets,omitempty"`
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

// PrepareStandalone prepares the journal for a standalone gateway. It stores the configured streams, whose options
// replace the stored ones. It returns [config.ErrPartitionsFixed] if a stream that has had records would gain partitions.
// With mayRollBack, a shorter retention is left to ApplyStreams, since a rollback would not bring records back.
func (d *Dir) PrepareStandalone(mayRollBack bool) error {
	if err := d.claimLogsStandalone(); err != nil {
		return err
	}
	for _, s := range d.Config.Streams {
		known, isKnown := d.Store.Stream(s.Name)
		isLarger := s.Partitions > known.Partitions // also if it is new
		if isKnown && isLarger && d.hasHadRecords(s.Name) {
			err := fmt.Errorf("stream %q has %s: %w", s.Name, human.Plural(known.Partitions, "partition"), config.ErrPartitionsFixed)
			return fault.WithHint(err, config.MorePartitionsHint)
		}
		if isKnown {
			s = s.Replacing(known)
		}
		if isKnown && mayRollBack {
			s = s.WithLongerRetention(known)
		}
		if isLarger {
			s.FirstTarget = d.Config.FirstTarget(&s)
		}
		if err := d.Store.PutStream(s); err != nil {
			return err
		}
	}
	return nil
}

// hasHadRecords reports whether any partition of a stream has ever had a record.
func (d *Dir) hasHadRecords(stream string) bool {
	return slices.ContainsFunc(d.Store.Logs(), func(log *segstore.Log) bool { return log.Partition().Stream == stream && log.EndOffset() > 0 })
}

// claimLogsStandalone makes a standalone gateway the owner of the logs. It orphans the logs of a previous site.
func (d *Dir) claimLogsStandalone() error {
	state := d.Store.State()
	o, err := loadOwner(state)
	if err != nil || !o.IsSite {
		return err
	}
	d.saveLastCursors(&o)
	if err := d.startNewLogs(&o); err != nil {
		return err
	}
	o.IsSite = false
	o.Site = ""
	return o.save(state)
}

// startNewLogs orphans the logs of all streams, and starts empty ones. The new logs are registered with
// the site under a different store ID.
func (d *Dir) startNewLogs(o *logOwner) error {
	complete := o.IsSite && len(replica.Unclean(d.Store)) == 0
	offsets := sumOffsets(d.Store)
	if o.IsSite && isRemovedCleanly(d.Store.State(), o.Site) {
		if err := errors.Join(replica.TruncateUnacked(d.Store), kept.LeaveToSite(d.Store)); err != nil {
			return err
		}
	}
	if err := d.orphanStreams(); err != nil {
		return err
	}
	if complete {
		all := append(o.Orphans, metadata.Logs{Store: d.storeName(o), Incarnation: d.starts() * metadata.StartStep})
		o.Orphans = all[max(0, len(all)-metadata.MaxOrphans):]
		o.OrphanedOffsets = offsets
	}
	o.Logs = rand.Text()[:8]
	return nil
}

// orphanStreams orphans all streams. Streams without records are removed instead.
func (d *Dir) orphanStreams() error {
	for _, c := range d.Store.StreamsByAge() {
		if metadata.IsGatewayLocal(c.Name) {
			continue
		}
		orphanName, err := replica.FreeStreamName(d.Store, c.Name)
		if err != nil {
			return err
		}
		if orphanName != "" {
			d.Logger.Warn("records from before this gateway changed its site were orphaned, and will be drained", "stream", metadata.Origin(c.Name), "renamed_to", orphanName)
		}
	}
	return d.Store.ForgetUnclean() // the new logs are empty, so they lack no records
}

// saveLastCursors calls saveCursors with the metadata in the quorum's file, if that file belongs to the site
// that owns the logs. The quorum must be stopped.
func (d *Dir) saveLastCursors(of *logOwner) {
	r, err := quorum.Inspect(d.quorumDir())
	switch {
	case err == nil && (r.Site == of.Site || of.Site == ""):
		d.saveCursors(metadata.NewImage(), r.Image)
	case err != nil && !errors.Is(err, fs.ErrNotExist):
		d.Logger.Warn("the quorum's file can't be read: this gateway's drain cursors may be a few minutes old", incident.Duplicates.Attr(), "error", err)
	}
}

// saveCursors calls SaveCursors, and logs an error.
func (d *Dir) saveCursors(before, image *metadata.Image) {
	if err := d.SaveCursors(before, image); err != nil {
		d.Logger.Warn("drain cursors can't be saved: if this gateway leaves the site now, records may arrive twice", incident.Duplicates.Attr(), "error", err)
	}
}

func (d *Dir) quorumDir() string { return filepath.Join(d.Config.Gateway.Data, "quorum") }

// forgetPreviousName removes the quorum's file if it lists this gateway under a different name. That means
// that the gateway was renamed, or runs from a copy of another gateway's disk, so it joins the site as a new
// gateway.
func (d *Dir) forgetPreviousName() error {
	o, err := loadOwner(d.Store.State())
	name := d.Config.Gateway.Name
	if err != nil || o.Gateway == "" || o.Gateway == name {
		return err
	}
	r, err := quorum.Inspect(d.quorumDir())
	if err != nil || slices.ContainsFunc(r.Servers, func(x quorum.Server) bool { return x.Name == name }) {
		return nil // quorum.Open reports errors
	}
	d.Logger.Warn("this directory belongs to a gateway with a different name: this one joins the site as a new gateway", "name", name, "previous", o.Gateway)
	return quorum.Forget(d.quorumDir())
}

// claimLogs orphans any logs that don't belong to the site.
func (s *ReplicatedSite) claimLogs() (err error) {
	state := s.store.State()
	id := s.ID()
	name := s.name
	if s.owner, err = loadOwner(state); err != nil {
		return err
	}
	o := &s.owner
	// Another gateway was promoted, or has a Raft log that contradicts this one's. No operator key was needed for
	// that, and its users may be older.
	wasOverruled := id == "" && o.Gateway == ""
	if !o.IsSite {
		err = s.cfg.SaveTables()
	} else if wasOverruled {
		err = s.cfg.SaveSignedUsers()
	}
	if err != nil {
		return err
	}
	wasRemoved := id == "" && len(state.Get(removedKey)) > 0 // the site has moved on without records that only this gateway has
	switch {
	case o.IsSite && o.Site == "" && id != "": // the site was recovered
		o.Site = id
		o.Gateway = name
	case !o.IsSite || o.Gateway != name || wasRemoved:
		if err := s.cfg.startNewLogs(o); err != nil {
			return err
		}
		o.IsSite = true
		o.Site = ""
		o.Gateway = name
	default:
		return nil
	}
	return o.save(state)
}

// checkOwner checks that the logs belong to the site with this ID. If they belong to another site, it returns
// process.ErrRestart, and the next start orphans them before any component uses them.
func (s *ReplicatedSite) checkOwner(id string) error {
	switch s.owner.Site {
	case id:
		return nil
	case "":
		s.owner.Site = id
		return s.owner.save(s.store.State())
	}
	s.log.Warn("this gateway has joined another site", "id", id, "previous", s.owner.Site)
	return s.restartWithoutLogs()
}

// restartWithoutLogs arranges for the next start to orphan the logs, and returns process.ErrRestart.
func (s *ReplicatedSite) restartWithoutLogs() error {
	o, err := loadOwner(s.store.State())
	if err == nil {
		o.Gateway = ""
		err = o.save(s.store.State())
	}
	return errors.Join(err, process.ErrRestart)
}

// storeName returns the store ID with which this gateway registers its logs.
func (d *Dir) storeName(o *logOwner) string {
	name := diskID(d.Store)
	if o.Logs != "" {
		name += "-" + o.Logs
	}
	return name
}

// skippedStartsKey is the state key for the number of starts that the site has seen of this disk, but that the disk has
// lost by being restored from an image. The key is part of the on-disk format.
const skippedStartsKey = "site/skipped-starts"

// starts returns the number of this start, as the site counts it.
func (d *Dir) starts() uint64 {
	skipped, _ := binary.Uvarint(d.Store.State().Get(skippedStartsKey)) // 0 if there is none
	return d.Store.Incarnation() + skipped
}

// saveStarts makes later starts count on from n. It writes nothing if they already do.
func (d *Dir) saveStarts(n uint64) error {
	if n <= d.starts() {
		return nil
	}
	return d.Store.State().PutSync(skippedStartsKey, binary.AppendUvarint(nil, n-d.Store.Incarnation()))
}

// caughtUpKey is the state key for the store ID of the logs that setCaughtUp was last called for.
const caughtUpKey = "site/caught-up"

// hasCaughtUp reports whether setCaughtUp was ever called for the gateway's current logs.
func (s *ReplicatedSite) hasCaughtUp() bool {
	return string(s.store.State().Get(caughtUpKey)) == s.cfg.storeName(&s.owner)
}

// setCaughtUp records that the logs have the site's users and its site config, and decides
// NeedsSiteConfig. Errors come from [segstore.State.PutSync] and [gossip.Membership.UpdateMeta].
func (s *ReplicatedSite) setCaughtUp() error {
	logs := []byte(s.cfg.storeName(&s.owner))
	if s.anyNeedsSiteConfig() {
		if err := s.store.State().PutSync(needsConfigKey, logs); err != nil {
			return err
		}
		if err := s.Gossip.UpdateMeta(func(m *gossip.Meta) { m.NeedsSiteConfig = true }); err != nil {
			return err
		}
	}
	return s.store.State().PutSync(caughtUpKey, logs)
}

// needsConfigKey is the state key for the store ID of the logs that NeedsSiteConfig is true for.
const needsConfigKey = "site/needs-config"

// NeedsSiteConfig reports whether any gateway had a site config, or waited for one, when this gateway joined.
// Those that join later don't count, or each of them could close a site that has no site config.
func (s *ReplicatedSite) NeedsSiteConfig() bool {
	return string(s.store.State().Get(needsConfigKey)) == s.cfg.storeName(&s.owner)
}

// Forget makes a stopped gateway leave its site. The logs still belong to that site until the gateway joins
// another one.
func (d *Dir) Forget() error {
	o, err := loadOwner(d.Store.State())
	if err != nil {
		return err
	}
	if o.IsSite {
		d.saveLastCursors(&o)
	}
	return errors.Join(os.RemoveAll(filepath.Join(d.Config.Gateway.Data, addressBookFile)), quorum.Forget(d.quorumDir()))
}

// Recover makes a stopped gateway the only voter of its site.
func (d *Dir) Recover(self quorum.Server) (quorum.Report, error) {
	o, err := loadOwner(d.Store.State())
	if err == nil && o.IsSite { // the next start finds the site's new id in the quorum's file
		o.Site = ""
		err = o.save(d.Store.State())
	}
	if err != nil {
		return quorum.Report{}, err
	}
	return quorum.Recover(d.quorumDir(), self, func(id metadata.PartitionID) int64 { return replica.StoredHighWatermark(d.Store, id) })
}
