package admin

import (
	"cmp"
	"context"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"time"

	"cistern/agent/api"
	"cistern/gossip/base/fault"
)

// mergeDevices merges the device lists of a site's gateways into one, with its times by the clock that shows now.
// Every gateway lists all offline devices, so those are deduplicated.
func mergeDevices(now time.Time, replies []api.Reply[*api.DeviceList]) *api.DeviceList {
	type key struct{ client, user string } // client ids are scoped by user
	all := &api.DeviceList{Time: now, Devices: []api.Device{}}
	offline := map[key]api.Device{}
	present := map[key]bool{}
	for _, r := range replies {
		if r.Err != nil || r.Response == nil {
			all.Unreachable = append(all.Unreachable, r.Gateway)
			continue
		}
		skew := now.Sub(r.Response.Time)
		all.Total += r.Response.Total - r.Response.Offline
		all.Offline = max(all.Offline, r.Response.Offline)
		for _, d := range r.Response.Devices {
			correctSkew(&d, skew)
			if k := (key{d.Client, d.User}); !d.IsOffline() {
				d.Gateway = r.Gateway
				present[k] = true
				all.Devices = append(all.Devices, d)
			} else {
				offline[k] = d.Merge(offline[k])
			}
		}
	}
	all.Total += all.Offline
	maps.DeleteFunc(offline, func(k key, _ api.Device) bool { return present[k] })
	all.Devices = slices.AppendSeq(all.Devices, maps.Values(offline))
	if len(all.Devices) < api.MaxDevices { // no list was truncated
		all.Total = len(all.Devices)
		all.Offline = len(offline)
	}
	all.Sort()
	return all
}

// correctTimes moves a list from the wall clock to that of the records, on which it is now.
func correctTimes(list *api.DeviceList, now time.Time) {
	for i := range list.Devices {
		correctSkew(&list.Devices[i], now.Sub(list.Time))
	}
	list.Time = now.UTC()
}

// correctSkew adds the difference between two gateways' clocks to a device's times. A small difference may just be
// the time that the request took.
func correctSkew(d *api.Device, skew time.Duration) {
	if skew.Abs() < minSkew {
		return
	}
	for _, t := range []*time.Time{&d.Seen, &d.Since, &d.Published, &d.LastDisconnect.Time} {
		if !t.IsZero() {
			*t = t.Add(skew)
		}
	}
}

const minSkew = 2 * time.Second

// devices serves the devices of this gateway, or with site=true those of all gateways of the site.
func (s *Server) devices(w http.ResponseWriter, r *http.Request) {
	q := api.DeviceQuery{Filter: r.FormValue("filter"), Client: r.FormValue("client")}
	wholeSite, err := strconv.ParseBool(cmp.Or(r.FormValue("site"), "false"))
	if err != nil {
		api.WriteError(w, r, fault.Invalid.Errorf("bad query: site must be true or false"))
		return
	}
	q.Values, err = strconv.ParseBool(cmp.Or(r.URL.Query().Get("values"), "false"))
	if err != nil || (q.Values && q.Client == "") {
		api.WriteError(w, r, fault.Invalid.Errorf("bad query: values must be true or false, and needs a client"))
		return
	}
	list := s.Gatherer.Devices(r.Context(), q)
	if s.Topics != nil {
		correctTimes(list, s.Topics.Now())
	}
	if wholeSite {
		list = mergeDevices(list.Time, s.queryDevices(r.Context(), q, list))
	}
	if q.Values && s.Topics != nil {
		s.addValues(w, r, list.Devices)
	}
	writeJSON(w, http.StatusOK, list)
}

// valuesTimeout limits addValues, so that the rest of a device's details is shown even if the logs are unavailable.
const valuesTimeout = 3 * time.Second

// addValues sets Latest in each device. Any gateway can do that, wherever the device is connected.
func (s *Server) addValues(w http.ResponseWriter, r *http.Request, devices []api.Device) {
	var viewer api.Viewer
	if v := viewerOf(r); v != nil {
		viewer = v
	}
	claim, ctx := claimFor(w, r)
	ctx, cancel := context.WithTimeout(ctx, valuesTimeout)
	defer cancel()
	lease, err := s.topicQueries.Acquire(ctx, claim.Principal, 1, claim.Evict)
	if err == nil {
		defer lease.Release()
	}
	for i := range devices {
		if d := &devices[i]; err != nil || ctx.Err() != nil {
			d.LatestProblem = "the gateway is busy with other searches"
		} else {
			d.Latest, d.LatestProblem = s.Topics.Latest(ctx, &d.Device, viewer)
		}
	}
}

// queryDevices returns the device lists of all gateways that have not left the site. own is this gateway's
// list.
func (s *Server) queryDevices(ctx context.Context, q api.DeviceQuery, own *api.DeviceList) []api.Reply[*api.DeviceList] {
	ctx, cancel := context.WithTimeout(ctx, forwardTimeout)
	defer cancel()
	d := s.Gatherer.Status()
	others := d.Site.Names(func(m *api.Member) bool { return !m.Self && m.State != api.MemberLeft })
	replies := api.Ask(api.GatewaysFunc(s.Gateway), others, func(c *api.Client) (*api.DeviceList, error) { return c.OwnDevices(ctx, q) })
	return append(replies, api.Reply[*api.DeviceList]{Gateway: d.Gateway.Name, Response: own})
}
