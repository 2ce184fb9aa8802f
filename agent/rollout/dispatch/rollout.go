package dispatch

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"cistern/agent/config/configdata"
	"cistern/agent/config/siteconfig"
	"cistern/bridge/auth/userlist"
	"cistern/gossip/base/retry"
)

// Rollout sends one request to each of its sites. Call [Follow] on them first.
//
// A change of users goes to all sites at once, since a revocation must not wait. A change of the config goes out in waves: to one
// site, and then each time to four times as many as have committed it. It stops after a wave in which a site has failed, or
// too many have stayed silent, because a change that breaks the uplink looks like that. Offline sites can't vouch for a change,
// and nobody could call it back from them, so they come last.
type Rollout struct {
	Sites   []*Site
	Label   string
	ToUsers bool
	Wait    time.Duration // for a site's response; 0 to only send
	Timeout time.Duration // of a site's own rollout

	// Seal returns a site's request, signed with Revision.
	Seal func(*Site) ([]byte, error)
	// Record repeats the request in a site's directory, once it is sent. It is not called for a site without one.
	Record func(*Site) error
	// OnSent and OnDone are called for each wave.
	OnSent, OnDone func(wave []*Site)

	Revision int64 // a Unix time, set by Run
}

// Sent returns the outcome of the request at a site that has yet to respond.
func (r *Rollout) Sent() configdata.Outcome {
	return configdata.Outcome{Revision: r.Revision, Label: r.Label}
}

// Reasons for which [Rollout.Run] has not sent a change to all sites.
var (
	ErrFailed    = errors.New("it has failed at a site")
	ErrUndecided = errors.New("a site has not finished its rollout")
	ErrSilent    = errors.New("too many sites have not responded")
)

const (
	// waveGrowth is the size of a wave, as a multiple of the number of sites that have committed the change.
	waveGrowth = 4
	// maxSilent is by how many the silent sites may outnumber those. A site counts as online for minutes after it has lost power.
	maxSilent = 2
	// maxSending limits the logins that are under way, each of which costs the broker a password check.
	maxSending = 16
)

// Run sends the requests. It returns the reason if it has stopped early, which may be the context's error. The results are in Sites.
func (r *Rollout) Run(ctx context.Context) error {
	r.Revision = time.Now().Unix() + 1
	if err := retry.Sleep(ctx, time.Until(time.Unix(r.Revision, 0))); err != nil { // so that the next change gets a higher one
		return err
	}
	for _, s := range r.Sites { // they may have had an earlier request
		s.IsSent, s.HasReceipt, s.Response, s.Err = false, false, configdata.Response{}, nil
	}
	if r.ToUsers || len(r.Sites) == 1 {
		r.runWave(ctx, r.Sites, len(r.Sites) == 1)
		return nil
	}
	rest := slices.Clone(r.Sites)
	slices.SortStableFunc(rest, func(a, b *Site) int { return cmp.Compare(rank(a), rank(b)) })
	var committed, silent int
	for len(rest) > 0 {
		size := waveSize(rest, committed)
		wave := rest[:size]
		rest = rest[size:]
		r.runWave(ctx, wave, committed == 0)
		if len(rest) == 0 {
			break
		}
		committed += count(wave, configdata.Committed)
		silent += count(wave, "")
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case slices.ContainsFunc(wave, func(s *Site) bool { return s.Response.HasFailed() }):
			return ErrFailed
		case count(wave, configdata.RollingOut) > 0:
			return ErrUndecided
		case silent > committed+maxSilent:
			return ErrSilent
		}
	}
	return nil
}

// rank orders the sites. One whose last change has failed comes after the others, or it would stop every attempt at the same place.
func rank(s *Site) int {
	changes := s.Report.Config
	switch {
	case s.Report.IsOffline:
		return 2
	case len(changes) > 0 && changes[len(changes)-1].HasFailed():
		return 1
	}
	return 0
}

// waveSize returns how many of the remaining sites, which are sorted by rank, are next.
func waveSize(rest []*Site, committed int) int {
	if committed == 0 {
		return 1
	}
	online := slices.IndexFunc(rest, func(s *Site) bool { return s.Report.IsOffline })
	switch online {
	case 0:
		return len(rest)
	case -1:
		online = len(rest)
	}
	return min(online, waveGrowth*committed)
}

// count returns the number of sites that were sent the request, and are in a state. One that had nothing to do proves nothing.
func count(sites []*Site, state string) (n int) {
	for _, s := range sites {
		if s.IsSent && s.Response.State == state && !s.Response.WasNotSet {
			n++
		}
	}
	return n
}

// runWave sends the request to some sites, and waits for their decisions. It waits for offline sites only if asked to.
func (r *Rollout) runWave(ctx context.Context, wave []*Site, awaitsOffline bool) {
	isAwaited := func(s *Site) bool { return r.Wait > 0 && (awaitsOffline || !s.Report.IsOffline) }
	var running sync.WaitGroup
	sending := make(chan struct{}, maxSending)
	for _, s := range wave {
		sending <- struct{}{}
		running.Go(func() {
			s.Err = r.send(ctx, s, isAwaited(s))
			<-sending
		})
	}
	running.Wait()
	r.OnSent(wave)
	patience := r.Wait
	if len(r.Sites) > 1 {
		patience += r.Timeout
	}
	for _, s := range wave {
		if s.IsSent && isAwaited(s) {
			running.Go(func() {
				s.await(ctx, r, patience)
				s.settle(r)
			})
		}
	}
	running.Wait()
	r.OnDone(wave)
}

func (r *Rollout) send(ctx context.Context, s *Site, watch bool) error {
	sealed, err := r.Seal(s)
	if err != nil {
		return err
	}
	topic := siteconfig.ChangeRequestTopic
	if r.ToUsers {
		topic = userlist.RequestTopic
	}
	err = s.send(ctx, topic, sealed, watch)
	if s.IsSent && s.Dir != nil {
		s.DirErr = errors.Join(s.DirErr, r.Record(s))
	}
	return err
}
