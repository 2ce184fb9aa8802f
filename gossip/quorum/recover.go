package quorum

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/hashicorp/raft"

	"cistern/gossip/base/boltfile"
	"cistern/gossip/base/chans"
	"cistern/gossip/controller"
	"cistern/gossip/metadata"
)

// Report is the state of a site as recorded on one gateway's disk.
type Report struct {
	Site     string
	LogIndex uint64 // index of the last entry in the raft log
	Term     uint64
	Servers  []Server // raft's configuration
	Members  []metadata.Member
	Image    *metadata.Image
	NewSite  string // the new site ID; set only by Recover
	// Promised lists the gateways with which this one has promised to form a site. If the site was never
	// formed, Forget releases the gateway from the promise.
	Promised []string
}

// Inspect reads the raft.db of a stopped gateway without modifying it. The site may have committed later
// changes that this gateway does not have, and the last entries in its log may never have been committed.
//
// Inspect returns an error that wraps [os.ErrNotExist] if there is no such file and [boltfile.ErrDamaged] if
// it is corrupt. It also fails if another process has the file open or a newer version wrote it.
func Inspect(dir string) (Report, error) {
	if _, err := os.Stat(filepath.Join(dir, FileName)); err != nil {
		return Report{}, fmt.Errorf("inspect: %w", err)
	}
	s, err := openStore(dir)
	if err != nil {
		return Report{}, err
	}
	var r Report
	err = boltfile.Guard(func() (err error) { // raft panics on a configuration that it cannot decode
		r, err = inspect(s)
		return err
	})
	return r, errors.Join(err, s.close())
}

// inspect replays the whole log, as raft.RecoverCluster does.
func inspect(s *store) (Report, error) {
	m := newStateMachine(nil, &chans.Watchers{}, slog.New(slog.DiscardHandler))
	if err := m.load(snapshots{s}); err != nil {
		return Report{}, err
	}
	list, err := snapshots{s}.List()
	if err != nil {
		return Report{}, err
	}
	var r Report
	var promises promiseStore
	if err := promises.load(s); err != nil {
		return Report{}, err
	}
	if promises.current != nil {
		r.Promised = promises.current.Members
	}
	if len(list) > 0 {
		r.LogIndex = list[0].Index
		r.Term = list[0].Term
		r.Servers = fromRaftConfiguration(list[0].Configuration)
	}
	last, err := s.LastIndex()
	if err != nil {
		return Report{}, err
	}
	for i := r.LogIndex + 1; i <= last; i++ {
		var l raft.Log
		if err := s.GetLog(i, &l); err != nil {
			return Report{}, err
		}
		r.LogIndex = l.Index
		r.Term = l.Term
		switch l.Type {
		case raft.LogCommand:
			m.Apply(&l)
		case raft.LogConfiguration:
			r.Servers = fromRaftConfiguration(raft.DecodeConfiguration(l.Data))
		}
	}
	if reason := m.behind.Load(); reason != nil {
		return Report{}, errors.New(*reason)
	}
	r.Image = m.image.Load()
	r.Site = r.Image.Site
	r.Members = slices.SortedStableFunc(maps.Values(r.Image.Members), func(a, b metadata.Member) int { return strings.Compare(a.Name, b.Name) })
	return r, nil
}

// Lost returns the partitions that have no in-sync or eligible replica among the survivors. These partitions
// need an unclean election.
func (r *Report) Lost(survivors []string) (lost []metadata.PartitionID) {
	alive := func(n metadata.NodeID) bool { return slices.Contains(survivors, r.Image.Members[n].Name) }
	for name, s := range r.Image.Streams {
		for i, p := range s.Partitions {
			insync := p.ISR
			if len(insync) == 0 {
				insync = p.LastISR
			}
			if !slices.ContainsFunc(slices.Concat(insync, p.ELR), alive) {
				lost = append(lost, metadata.PartitionID{Stream: name, Partition: int32(i)})
			}
		}
	}
	slices.SortFunc(lost, func(a, b metadata.PartitionID) int { return strings.Compare(a.String(), b.String()) })
	return lost
}

// Voters returns the names of the voters.
func (r *Report) Voters() []string { return voterNames(r.Servers) }

// IsStandby reports whether the named gateway is a member of a site whose only voter is another gateway.
func (r *Report) IsStandby(name string) bool {
	_, isMember := r.Image.Member(name)
	voters := r.Voters()
	return isMember && len(voters) == 1 && voters[0] != name
}

// promotedID returns the ID that a site gets when its standby is promoted: the ID with which it formed, a
// hyphen, and the number of promotions so far.
func promotedID(site string) string {
	formed, promotions := splitID(site)
	return fmt.Sprintf("%s-%d", formed, promotions+1)
}

func splitID(site string) (formed string, promotions int) {
	formed, count, _ := strings.Cut(site, "-")
	promotions, _ = strconv.Atoi(count) // 0 without a suffix
	return formed, promotions
}

// Supersedes reports whether the site with the ID newer has replaced the one with the ID older, through one or
// more promotions of a standby.
func Supersedes(newer, older string) bool {
	newerFormed, newerPromotions := splitID(newer)
	olderFormed, olderPromotions := splitID(older)
	return newerFormed == olderFormed && newerPromotions > olderPromotions
}

// Recover makes one gateway the only voter of a site that has permanently lost its majority. The gateway must
// be stopped. All entries in its log are treated as committed.
//
// The site gets a new ID, so any other gateway that comes back is recognized as a member of the old site and
// cannot continue with the old metadata. After Forget, such a gateway joins the new site and keeps its
// records.
//
// If the gateway is a standby, Recover promotes it: see [controller.Promote] and [Supersedes]. highWatermark returns
// the last one that the gateway knows of, or 0.
//
// Recover returns the same errors as [Inspect]. It also fails if the gateway does not belong to a site or
// raft.db cannot be written.
func Recover(dir string, self Server, highWatermark func(metadata.PartitionID) int64) (Report, error) {
	before, err := Inspect(dir)
	if err != nil {
		return before, err
	}
	if before.LogIndex == 0 {
		return before, fmt.Errorf("recover %s: this gateway does not belong to a site", dir)
	}
	s, err := openStore(dir)
	if err != nil {
		return before, err
	}
	self.Voter = true
	before.NewSite = newSiteID()
	promotes := before.IsStandby(self.Name)
	if promotes {
		before.NewSite = promotedID(before.Site)
	}
	m := &recoveryMachine{stateMachine: newStateMachine(nil, &chans.Watchers{}, slog.New(slog.DiscardHandler)), site: before.NewSite, name: self.Name, promotes: promotes, highWatermark: highWatermark}
	c := raftConfig(&Config{Name: self.Name, Profile: Wired(), Logger: slog.New(slog.DiscardHandler)})
	_, inmem := raft.NewInmemTransport(raft.ServerAddress(self.Address))
	err = raft.RecoverCluster(c, m, s, s, snapshots{s}, inmem, toRaftConfiguration([]Server{self}))
	if err == nil {
		err = s.Set(keySite, []byte(before.NewSite))
	}
	if err != nil {
		err = fmt.Errorf("recover %s: %w", dir, err)
	}
	return before, errors.Join(err, s.close())
}

// recoveryMachine is a state machine whose snapshots carry a new site ID and higher epochs.
type recoveryMachine struct {
	*stateMachine
	site     string
	name     string // the surviving gateway
	promotes bool   // it is a standby

	highWatermark func(metadata.PartitionID) int64
}

// Snapshot implements raft.FSM.
func (r *recoveryMachine) Snapshot() (raft.FSMSnapshot, error) {
	if _, err := r.stateMachine.Snapshot(); err != nil {
		return nil, err
	}
	img := r.stateMachine.image.Load().Clone()
	img.Site = r.site
	if len(img.Members) > 2 || r.promotes { // the others were a majority and may have acknowledged records that this metadata does not reflect
		for _, disk := range r.missingDisks(img) {
			img.Losses = metadata.AppendLoss(img.Losses, metadata.Loss{Cause: metadata.LossRecovered, Gateway: r.name, Missing: disk})
		}
	}
	for name, st := range img.Streams {
		st = st.Clone()
		for i := range st.Partitions {
			// The lost majority may have used higher epochs than this gateway knows of. The recovered site
			// must not reuse them for different records.
			st.Partitions[i].LeaderEpoch += metadata.EpochGap
			st.Partitions[i].PartitionEpoch += metadata.EpochGap
		}
		img.Streams[name] = st
	}
	if r.promotes {
		img = controller.Promote(img, r.name)
	}
	return imageSnapshot{img}, nil
}

// missingDisks describes the disks of the other gateways. The result has at least one entry.
func (r *recoveryMachine) missingDisks(img *metadata.Image) (disks []metadata.MissingDisk) {
	for _, node := range slices.Sorted(maps.Keys(img.Members)) {
		if m := img.Members[node]; m.Name != r.name {
			disks = append(disks, metadata.MissingDisk{Logs: m.Logs(), MinOffsets: r.minOffsets(img, node)})
		}
	}
	if len(disks) == 0 { // the primary had not registered
		return []metadata.MissingDisk{{}}
	}
	return disks
}

// minOffsets returns metadata.MissingDisk.MinOffsets. An in-sync replica has all records below the high watermark.
func (r *recoveryMachine) minOffsets(img *metadata.Image, node metadata.NodeID) (sum int64) {
	for name, stream := range img.Streams {
		for i := range stream.Partitions {
			if !metadata.IsReserved(name) && stream.Partitions[i].InISR(node) {
				sum += r.highWatermark(metadata.PartitionID{Stream: name, Partition: int32(i)})
			}
		}
	}
	return sum
}

// Forget removes a stopped gateway from its site by deleting raft.db, even if the file is corrupt. The
// gateway then joins a site as if it were new. Its records are not touched.
//
// Forget fails if another process has the file open. Other errors come from the file system.
func Forget(dir string) error {
	path := filepath.Join(dir, FileName)
	s, err := openStore(dir) // fails if another process has the file open
	if err == nil {
		err = s.close()
	}
	if err != nil && !errors.Is(err, errDamaged) {
		return err
	}
	return os.Remove(path)
}
