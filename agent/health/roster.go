package health

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"sync"

	"cistern/agent/api"
	"cistern/bridge/mqtt/roster"
	"cistern/gossip/base/retry"
)

// maxKeptPeers is the number of other gateways up to which their connections stay open. A gateway serves only 16 admin
// connections through its site port, and those of a large site would leave none for operators.
const maxKeptPeers = 4

// rosterPeer is the connection to another gateway. It stays open, because a TLS handshake for each exchange would
// double the packets of an idle site.
type rosterPeer struct {
	client  *api.Client // nil while there is no connection
	release func()
}

func (p *rosterPeer) close() {
	if p.client != nil {
		p.release()
		p.client = nil
	}
}

// syncRoster merges the rosters of the site's other gateways into this gateway's until ctx is canceled.
func (r *Reporter) syncRoster(ctx context.Context) error {
	peers := map[string]*rosterPeer{}
	closeExcept := func(running []string) {
		for gateway, p := range peers {
			if !slices.Contains(running, gateway) {
				p.close()
				delete(peers, gateway)
			}
		}
	}
	defer closeExcept(nil)
	for retry.Sleep(ctx, r.cfg.Roster.SyncInterval()) == nil {
		site := api.Site{Members: r.cfg.Site.Members()}
		running := site.Names(func(m *api.Member) bool { return !m.Self && !m.IsDead() && m.State != api.MemberLeft })
		r.cfg.Roster.SetRunning(func(gateway string) bool { return slices.Contains(running, gateway) })
		closeExcept(running)
		var asking sync.WaitGroup
		for _, gateway := range running {
			p := cmp.Or(peers[gateway], new(rosterPeer))
			peers[gateway] = p
			asking.Go(func() {
				err := r.mergeRosterOf(ctx, gateway, p)
				if err != nil {
					r.cfg.Logger.Debug("a gateway did not send its devices", "gateway", gateway, "error", err)
				}
				if err != nil || len(running) > maxKeptPeers { // after an error, the gateway may have another address
					p.close()
				}
			})
		}
		asking.Wait()
	}
	return nil
}

func (r *Reporter) mergeRosterOf(ctx context.Context, gateway string, p *rosterPeer) error {
	ctx, cancel := context.WithTimeout(ctx, r.cfg.Roster.SyncInterval())
	defer cancel()
	if p.client == nil {
		client, err := r.cfg.Site.Client(gateway)
		if err != nil {
			return err
		}
		p.client = client
		p.release = client.KeepConnection()
	}
	known := r.cfg.Roster.Known(gateway)
	request, err := json.Marshal(known)
	if err != nil {
		return err
	}
	response, err := api.GetRoster.Send(ctx, p.client, request)
	if err != nil {
		return err
	}
	var snapshot roster.Snapshot
	if err := json.Unmarshal(response, &snapshot); err != nil {
		return err
	}
	r.cfg.Roster.Merge(gateway, known, snapshot)
	return nil
}

// rosterSnapshot handles api.GetRoster.
func (r *Reporter) rosterSnapshot(_ context.Context, request []byte) ([]byte, error) {
	var known roster.Version
	if err := json.Unmarshal(request, &known); err != nil {
		return nil, err
	}
	return json.Marshal(r.cfg.Roster.Snapshot(known))
}
