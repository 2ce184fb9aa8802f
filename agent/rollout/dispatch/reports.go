package dispatch

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"cistern/agent/config/configdata"
	"cistern/agent/fleet"
	"cistern/agent/uplink"
	"cistern/bridge/kafka"
	"cistern/gossip/metadata"
)

// pollInterval is how often the reports are read while a site has yet to decide.
const pollInterval = 500 * time.Millisecond

// Report is what a site has last reported.
type Report struct {
	IsOffline     bool
	LastSeen      time.Time            // zero if it is online, or has never reported
	Config, Users []configdata.Outcome // its latest changes, oldest first
}

// reports reads the status reports in one Kafka cluster, for any number of goroutines.
type reports struct {
	mu     sync.Mutex
	reader *fleet.Reader
	readAt time.Time
	sites  map[string]Report
}

// maxLogins is how many sites' logins are tried for the reports. One may have been revoked, because its gateway was stolen.
const maxLogins = 3

// Follow reads the sites' reports, and settles their directories accordingly. Call stop when the rollout has ended.
func Follow(ctx context.Context, sites []*Site) (stop func()) {
	clusters := map[string][]*Site{}
	for _, s := range sites {
		brokers := strings.Join(slices.Sorted(slices.Values(s.Config.Uplink.Kafka.Brokers)), ",")
		clusters[brokers] = append(clusters[brokers], s)
	}
	var readers []*fleet.Reader
	for _, group := range clusters {
		r, err := openReports(ctx, group)
		if err == nil {
			readers = append(readers, r.reader)
		}
		for _, s := range group {
			if s.reports, s.ReportsErr = r, err; err != nil {
				continue
			}
			s.Report = r.last(s.Name())
			if s.Dir != nil {
				s.Undone, s.DirErr = s.Dir.Settle(s.Report.Config, s.Report.Users)
			}
		}
	}
	return func() {
		for _, r := range readers {
			r.Close()
		}
	}
}

// openReports reads the reports of sites that have the same Kafka.
func openReports(ctx context.Context, sites []*Site) (_ *reports, err error) {
	only := ""
	if len(sites) == 1 {
		only = sites[0].Name()
	}
	for _, s := range sites[:min(len(sites), maxLogins)] {
		var client kafka.Config
		if client, err = uplink.KafkaClient(&s.Config.Uplink, "fleet"); err != nil {
			continue
		}
		r := &reports{reader: fleet.NewReader(client, metadata.StatusStream, only)}
		if err = r.read(ctx); err == nil || errors.Is(err, fleet.ErrNoTopic) {
			return r, nil
		}
		r.reader.Close()
	}
	return nil, err
}

// read requires r.mu, unless r is new.
func (r *reports) read(ctx context.Context) error {
	err := r.reader.Load(ctx)
	r.readAt = time.Now()
	if err != nil {
		return err
	}
	v := r.reader.View(ctx, "")
	r.sites = map[string]Report{}
	for i := range v.Sites {
		site := &v.Sites[i]
		report := Report{IsOffline: site.Alive == 0, LastSeen: site.OfflineSince}
		report.Config, report.Users = v.Changes(site.Name)
		r.sites[site.Name] = report
	}
	return nil
}

// of returns a site's current report.
func (r *reports) of(ctx context.Context, site string) Report {
	r.mu.Lock()
	if time.Since(r.readAt) >= pollInterval/2 {
		_ = r.read(ctx) // the site then seems to be slow, which holds the rollout up
	}
	r.mu.Unlock()
	return r.last(site)
}

// last returns a site's report as it was last read.
func (r *reports) last(site string) Report {
	r.mu.Lock()
	defer r.mu.Unlock()
	report, hasReported := r.sites[site]
	report.IsOffline = report.IsOffline || !hasReported
	return report
}
