package api

import (
	"cmp"
	"context"
	"iter"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"cistern/bridge/mqtt"
	"cistern/bridge/problem"
)

// DevicesMax limits the length of a DeviceList. A filter finds the other devices.
const DevicesMax = 1000

// DeviceList has the MQTT clients of one gateway, or of all of a site: the connected ones, those with a session that are connected
// to no gateway of the site, and those that are refused.
type DeviceList struct {
	Devices []Device `json:"devices"`           // refused ones first, then by client id; DevicesMax at most
	Total   int      `json:"total"`             // number of devices that match the filter
	Away    int      `json:"away"`              // of these, the ones that only have a session
	Unasked []string `json:"unasked,omitempty"` // gateways that do not answer; their devices are missing
}

// Device is one MQTT client.
type Device struct {
	mqtt.Device
	Gateway      string `json:"gateway,omitempty"`       // at which it is connected or refused; only in the list of a site
	Refused      string `json:"refused,omitempty"`       // why the device, or its messages, are refused now
	RefusedCount int64  `json:"refused_count,omitempty"` // connects, messages and subscriptions that were refused
}

func (d *Device) isAway() bool { return !d.Connected && d.Refused == "" }

// ListDevices returns the devices whose client id, user, address or reason of refusal contains the filter. Upper and
// lower case are the same.
func ListDevices(all iter.Seq[mqtt.Device], problems []problem.Problem, filter string) *DeviceList {
	list, refused := &DeviceList{Devices: []Device{}}, refusedDevices(problems)
	filter = strings.ToLower(filter)
	for d := range all {
		one := Device{Device: d}
		// With another address, a second device uses the client id.
		if r := refused[d.Client]; r != nil && (!d.Connected || r.Address == "" || r.Address == d.Address) {
			one.Refused, one.RefusedCount = r.Refused, r.RefusedCount
			delete(refused, d.Client)
		}
		list.add(&one, filter)
	}
	for _, r := range refused {
		list.add(r, filter)
	}
	list.sort()
	return list
}

// refusedDevices returns the devices with problems, by client id.
func refusedDevices(problems []problem.Problem) map[string]*Device {
	all := map[string]*Device{}
	for _, p := range problems {
		switch p.Kind {
		case problem.DevicesRefused, problem.AccessEnded, problem.DevicesLimited, problem.ShareUsedUp, problem.ClientIDShared, problem.MessagesRefused, problem.SubscriptionsRefused, problem.BridgeLoop:
		default:
			continue
		}
		if p.Kind == problem.ClientIDShared && p.User+p.Address != "" {
			continue // a second user has the id, and neither is rejected
		}
		key := p.Client
		if key == "" {
			key = "\x00" + p.User + "\x00" + p.Address // client ids have no zero byte
		}
		d := all[key]
		switch {
		case p.Client+p.User+p.Address == "": // a problem of many devices; the status has it
		case d == nil:
			all[key] = &Device{Device: mqtt.Device{Client: p.Client, User: p.User, Address: p.Address, Seen: p.Last}, Refused: p.Reason, RefusedCount: p.Count}
		default:
			d.Refused += "; " + p.Reason
			d.RefusedCount += p.Count
		}
	}
	return all
}

// add adds d if it matches the filter, which is in lower case.
func (l *DeviceList) add(d *Device, filter string) {
	if filter != "" && !slices.ContainsFunc([]string{d.Client, d.User, d.Address, d.Refused}, func(text string) bool {
		return strings.Contains(strings.ToLower(text), filter)
	}) {
		return
	}
	l.Total++
	if d.isAway() {
		l.Away++
	}
	l.Devices = append(l.Devices, *d)
	if len(l.Devices) == 2*DevicesMax { // so that a list of 10,000 devices needs little memory
		l.sort()
	}
}

// sort sorts the devices and removes those beyond DevicesMax.
func (l *DeviceList) sort() {
	slices.SortFunc(l.Devices, func(a, b Device) int {
		return cmp.Or(cmp.Compare(min(1, b.RefusedCount), min(1, a.RefusedCount)), cmp.Compare(a.Client, b.Client), cmp.Compare(a.Gateway, b.Gateway), b.Seen.Compare(a.Seen))
	})
	l.Devices = l.Devices[:min(len(l.Devices), DevicesMax)]
}

// mergeDevices returns the list of a site, from those of its gateways. Each of them lists all devices that are away.
func mergeDevices(replies []Reply[*DeviceList]) *DeviceList {
	type key struct{ client, user string } // client ids are scoped by user
	all, away, present := &DeviceList{Devices: []Device{}}, map[key]Device{}, map[key]bool{}
	for _, r := range replies {
		if r.Err != nil || r.Answer == nil {
			all.Unasked = append(all.Unasked, r.Gateway)
			continue
		}
		all.Total += r.Answer.Total - r.Answer.Away
		all.Away = max(all.Away, r.Answer.Away)
		for _, d := range r.Answer.Devices {
			if k := (key{d.Client, d.User}); !d.isAway() {
				d.Gateway, present[k] = r.Gateway, true
				all.Devices = append(all.Devices, d)
			} else if !d.Seen.Before(away[k].Seen) {
				away[k] = d
			}
		}
	}
	all.Total += all.Away
	maps.DeleteFunc(away, func(k key, _ Device) bool { return present[k] })
	all.Devices = slices.AppendSeq(all.Devices, maps.Values(away))
	if len(all.Devices) < DevicesMax { // no list was cut
		all.Total, all.Away = len(all.Devices), len(away)
	}
	all.sort()
	return all
}

// devices serves the devices of this gateway, or with site=true those of all gateways of the site.
func (s *Server) devices(w http.ResponseWriter, r *http.Request) {
	filter := r.FormValue("filter")
	list := s.Gatherer.Devices(filter)
	if r.FormValue("site") == "true" {
		list = mergeDevices(s.askForDevices(r.Context(), filter, list))
	}
	writeJSON(w, http.StatusOK, list)
}

// askForDevices returns the lists of all gateways that have not stopped. own is that of this gateway.
func (s *Server) askForDevices(ctx context.Context, filter string, own *DeviceList) []Reply[*DeviceList] {
	ctx, cancel := context.WithTimeout(ctx, forwardTimeout)
	defer cancel()
	d := s.Gatherer.Status()
	others := d.Site.Names(func(m *Member) bool { return !m.Self && m.State != MemberLeft })
	replies := Ask(GatewaysFunc(s.Gateway), others, func(c *Client) (*DeviceList, error) { return c.devices(ctx, url.Values{"filter": {filter}}) })
	return append(replies, Reply[*DeviceList]{Gateway: d.Gateway.Name, Answer: own})
}

// Devices returns the MQTT clients that match a filter: see ListDevices. They are those of the whole site, unless the client is
// from Of.
func (c *Client) Devices(ctx context.Context, filter string) (*DeviceList, error) {
	return c.devices(ctx, url.Values{"filter": {filter}, "site": {strconv.FormatBool(c.of == "")}})
}

func (c *Client) devices(ctx context.Context, q url.Values) (*DeviceList, error) {
	return read[*DeviceList](ctx, c, "/devices", q)
}

// ForgetDevice frees a client id at all gateways of the site: see mqtt.Server.Forget.
var ForgetDevice = action[DeviceOrder](route{pattern: "POST /devices/forget"})

// DeviceOrder is the request of ForgetDevice.
type DeviceOrder struct {
	Client string `json:"client"`
}
