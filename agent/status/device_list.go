package status

import (
	"cmp"
	"context"
	"iter"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"cistern/bridge/mqtt"
)

// DevicesMax limits the length of a DeviceList. A filter finds the other devices.
const DevicesMax = 1000

// DeviceList has the MQTT clients of one gateway: the connected ones, those with a session that are connected to no
// gateway of the site, and those that this gateway refuses.
type DeviceList struct {
	Devices []Device `json:"devices"` // refused ones first, then by client id; DevicesMax at most
	Total   int      `json:"total"`   // number of devices that match the filter
}

// Device is one MQTT client.
type Device struct {
	mqtt.Device
	Refused      string `json:"refused,omitempty"`       // why the device, or its messages, are refused now
	RefusedCount int64  `json:"refused_count,omitempty"` // connects, messages and subscriptions that were refused
}

// ListDevices returns the devices whose client id, user, address or reason of refusal contains the filter. Upper and
// lower case are the same.
func ListDevices(all iter.Seq[mqtt.Device], problems []mqtt.Problem, filter string) *DeviceList {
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
func refusedDevices(problems []mqtt.Problem) map[string]*Device {
	all := map[string]*Device{}
	for _, p := range problems {
		switch p.Kind {
		case mqtt.DevicesRefused, mqtt.AccessEnded, mqtt.DevicesLimited, mqtt.ShareUsedUp, mqtt.ClientIDShared, mqtt.MessagesRefused, mqtt.SubscriptionsRefused, mqtt.BridgeLoop:
		default:
			continue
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
	l.Devices = append(l.Devices, *d)
	if len(l.Devices) == 2*DevicesMax { // so that a list of 10,000 devices needs little memory
		l.sort()
	}
}

// sort sorts the devices and removes those beyond DevicesMax.
func (l *DeviceList) sort() {
	slices.SortFunc(l.Devices, func(a, b Device) int {
		return cmp.Or(cmp.Compare(min(1, b.RefusedCount), min(1, a.RefusedCount)), cmp.Compare(a.Client, b.Client), b.Seen.Compare(a.Seen))
	})
	l.Devices = l.Devices[:min(len(l.Devices), DevicesMax)]
}

func (s *Server) devices(w http.ResponseWriter, r *http.Request) {
	writeJSON(w, http.StatusOK, s.Gatherer.Devices(r.URL.Query().Get("filter")))
}

// Devices returns the MQTT clients that match a filter; see ListDevices.
func (c *Client) Devices(ctx context.Context, filter string) (*DeviceList, error) {
	return read[*DeviceList](ctx, c, "/devices", url.Values{"filter": {filter}})
}

// ForgetDevice frees a client id at all gateways of the site: see mqtt.Server.Forget.
var ForgetDevice = action[DeviceOrder](route{pattern: "POST /devices/forget"})

// DeviceOrder is the request of ForgetDevice.
type DeviceOrder struct {
	Client string `json:"client"`
}
