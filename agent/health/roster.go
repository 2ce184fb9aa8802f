package health

import (
	"context"
	"encoding/json"
	"slices"
	"sync"

	"cistern/agent/api"
	"cistern/bridge/mqtt/roster"
	"cistern/gossip/base/retry"
)

// syncRoster merges the rosters of the site's other gateways into this gateway's until ctx is canceled.
func (r *Reporter) syncRoster(ctx context.Context) error {
	for retry.Sleep(ctx, r.Roster.SyncInterval()) == nil {
		var running []string
		for _, m := range r.cfg.Site.Members() {
			if !m.Self && !m.IsDead() && m.State != api.MemberLeft {
				running = append(running, m.Name)
			}
		}
		r.Roster.SetRunning(func(gateway string) bool { return slices.Contains(running, gateway) })
		var asking sync.WaitGroup
		for _, gateway := range running {
			asking.Go(func() {
				if err := r.mergeRosterOf(ctx, gateway); err != nil {
					r.cfg.Logger.Debug("a gateway did not send its devices", "gateway", gateway, "error", err)
				}
			})
		}
		asking.Wait()
	}
	return nil
}

func (r *Reporter) mergeRosterOf(ctx context.Context, gateway string) error {
	ctx, cancel := context.WithTimeout(ctx, r.Roster.SyncInterval())
	defer cancel()
	client, err := r.cfg.Site.Client(gateway)
	if err != nil {
		return err
	}
	known := r.Roster.Known(gateway)
	request, err := json.Marshal(known)
	if err != nil {
		return err
	}
	response, err := api.GetRoster.Send(ctx, client, request)
	if err != nil {
		return err
	}
	var snapshot roster.Snapshot
	if err := json.Unmarshal(response, &snapshot); err != nil {
		return err
	}
	r.Roster.Merge(gateway, known, snapshot)
	return nil
}

// RosterSnapshot handles api.GetRoster.
func (r *Reporter) RosterSnapshot(_ context.Context, request []byte) ([]byte, error) {
	var known roster.Version
	if err := json.Unmarshal(request, &known); err != nil {
		return nil, err
	}
	return json.Marshal(r.Roster.Snapshot(known))
}
