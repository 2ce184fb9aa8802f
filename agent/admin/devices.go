package admin

import (
	"context"
	"maps"
	"net/http"
	"slices"

	"cistern/agent/api"
)

// mergeDevices merges the device lists of a site's gateways into one. Every gateway lists all offline
// devices, so those are deduplicated.
func mergeDevices(replies []api.Reply[*api.DeviceList]) *api.DeviceList {
	type key struct{ client, user string } // client ids are scoped by user
	all, offline, present := &api.DeviceList{Devices: []api.Device{}}, map[key]api.Device{}, map[key]bool{}
	for _, r := range replies {
		if r.Err != nil || r.Response == nil {
			all.Unreachable = append(all.Unreachable, r.Gateway)
			continue
		}
		all.Total += r.Response.Total - r.Response.Offline
		all.Offline = max(all.Offline, r.Response.Offline)
		for _, d := range r.Response.Devices {
			if k := (key{d.Client, d.User}); !d.IsOffline() {
				d.Gateway, present[k] = r.Gateway, true
				all.Devices = append(all.Devices, d)
			} else if !d.Seen.Before(offline[k].Seen) {
				offline[k] = d
			}
		}
	}
	all.Total += all.Offline
	maps.DeleteFunc(offline, func(k key, _ api.Device) bool { return present[k] })
	all.Devices = slices.AppendSeq(all.Devices, maps.Values(offline))
	if len(all.Devices) < api.MaxDevices { // no list was truncated
		all.Total, all.Offline = len(all.Devices), len(offline)
	}
	all.Sort()
	return all
}

// devices serves the devices of this gateway, or with site=true those of all gateways of the site.
func (s *Server) devices(w http.ResponseWriter, r *http.Request) {
	filter := r.FormValue("filter")
	list := s.Gatherer.Devices(filter)
	if r.FormValue("site") == "true" {
		list = mergeDevices(s.queryDevices(r.Context(), filter, list))
	}
	writeJSON(w, http.StatusOK, list)
}

// queryDevices returns the device lists of all gateways that have not left the site. own is this gateway's
// list.
func (s *Server) queryDevices(ctx context.Context, filter string, own *api.DeviceList) []api.Reply[*api.DeviceList] {
	ctx, cancel := context.WithTimeout(ctx, forwardTimeout)
	defer cancel()
	d := s.Gatherer.Status()
	others := d.Site.Names(func(m *api.Member) bool { return !m.Self && m.State != api.MemberLeft })
	replies := api.Ask(api.GatewaysFunc(s.Gateway), others, func(c *api.Client) (*api.DeviceList, error) { return c.OwnDevices(ctx, filter) })
	return append(replies, api.Reply[*api.DeviceList]{Gateway: d.Gateway.Name, Response: own})
}
