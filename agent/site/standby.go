package site

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"cistern/agent/api"
	"cistern/agent/host/process"
	"cistern/gossip"
	"cistern/gossip/base/fault"
	"cistern/gossip/quorum"
)

// A two-node site has one voter, the primary. The other gateway is its standby. A change of roles rewrites the
// quorum's file, which Raft must not have open. So the gateway stores the site's ID under one of these state
// keys and restarts, and changeRole does the work.
const (
	promoteKey = "site/promote" // an operator has promoted this standby
	rejoinKey  = "site/rejoin"  // another gateway was promoted
)

// onlyVoter returns the name of the site's only voter, or "" if it has none or several.
func (s *ReplicatedSite) onlyVoter() string {
	if _, voters := s.Voters(); len(voters) == 1 {
		return voters[0]
	}
	return ""
}

// Promote handles an api.Promote request.
func (s *ReplicatedSite) Promote(_ context.Context, req api.MemberRequest) error {
	if _, isMember := s.Image().Member(s.name); !isMember {
		return fault.Conflict.Errorf("this gateway had not finished joining its site, so it has nothing to take over")
	}
	if err := s.status(s.Image()).CheckPromotion(req.Name); err != nil {
		return err
	}
	return s.store.State().PutSync(promoteKey, []byte(s.ID()))
}

// checkRole returns process.ErrRestart if this gateway or another one was promoted. A replaced primary has to
// step down by itself, because it is a majority of its own and would continue as a second site.
func (s *ReplicatedSite) checkRole() error {
	state := s.store.State()
	if len(state.Get(promoteKey)) > 0 {
		s.log.Warn("this standby restarts as the primary")
		return process.ErrRestart
	}
	isSuccessor := func(m gossip.Member) bool { return quorum.Supersedes(m.Meta.SiteID, s.ID()) }
	present := s.presentMembers()
	if s.onlyVoter() == "" || !slices.ContainsFunc(present, isSuccessor) {
		return nil
	}
	// Only a missing member can have been promoted by an operator. Any other successor runs from the disk of
	// a removed gateway, which may be stolen. That includes every successor of a primary without a standby.
	if !s.missesMember(present) {
		return nil
	}
	s.log.Warn("another gateway was promoted to primary: this one restarts and joins it, and its records are still drained")
	if err := state.PutSync(rejoinKey, []byte(s.ID())); err != nil {
		return err
	}
	return process.ErrRestart
}

// missesMember reports whether another member is absent, or present with a different site ID.
func (s *ReplicatedSite) missesMember(present []gossip.Member) bool {
	for _, member := range s.Image().Members {
		isInSite := func(m gossip.Member) bool { return m.Name == member.Name && m.Meta.SiteID == s.ID() }
		if member.Name != s.name && !slices.ContainsFunc(present, isInSite) {
			return true
		}
	}
	return false
}

// changeRole completes the change for which checkRole has restarted the gateway. It can be repeated after a
// crash, because both changes remove the stored site ID from the quorum's file.
func (s *ReplicatedSite) changeRole() error {
	state := s.store.State()
	for key, change := range map[string]func() error{promoteKey: s.becomePrimary, rejoinKey: s.forgetSupersededSite} {
		site := string(state.Get(key))
		if site == "" {
			continue
		}
		stored, err := quorum.Inspect(s.cfg.quorumDir())
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if stored.Site == site {
			if err := change(); err != nil {
				return fmt.Errorf("changing the site's primary: %w", err)
			}
		}
		if err := state.PutSync(key, nil); err != nil {
			return err
		}
	}
	return nil
}

func (s *ReplicatedSite) becomePrimary() error {
	_, err := s.cfg.Recover(quorum.Server{Name: s.name, Address: s.Address})
	return err
}

// forgetSupersededSite makes the gateway join like an invited one, which never forms a site of its own.
func (s *ReplicatedSite) forgetSupersededSite() error {
	book := s.addressBook.Load()
	book.Expect = new(int)
	s.firstExpect = book.Expect
	if err := book.Save(s.config); err != nil {
		return err
	}
	owner, err := loadOwner(s.store.State())
	if err != nil {
		return err
	}
	s.cfg.saveLastCursors(&owner)
	owner.Gateway = "" // claimLogs orphans the logs
	if err := owner.save(s.store.State()); err != nil {
		return err
	}
	return quorum.Forget(s.cfg.quorumDir())
}
