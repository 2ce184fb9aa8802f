package health

import (
	"iter"
	"slices"
	"strings"

	"cistern/agent/api"
	"cistern/bridge/problem"
	"cistern/bridge/status"
)

// ListDevices returns the devices whose client id, user, address or rejection reason contains filter,
// ignoring case.
func ListDevices(all iter.Seq[status.Device], problems []problem.Problem, filter string) *api.DeviceList {
	list, rejected := &api.DeviceList{Devices: []api.Device{}}, rejectedDevices(problems)
	filter = strings.ToLower(filter)
	for d := range all {
		one := api.Device{Device: d}
		// A different address means that a second device is using the client id.
		sameDevice := func(r *api.Device) bool { return !d.Connected || r.Address == "" || r.Address == d.Address }
		if r := rejected[d.Client]; r != nil && sameDevice(r) {
			one.Rejected, one.RejectedCount = r.Rejected, r.RejectedCount
			delete(rejected, d.Client)
		}
		addDevice(list, &one, filter)
	}
	for _, r := range rejected {
		addDevice(list, r, filter)
	}
	list.Sort()
	return list
}

// rejectedDevices returns the devices with problems, by client id.
func rejectedDevices(problems []problem.Problem) map[string]*api.Device {
	all := map[string]*api.Device{}
	for _, p := range problems {
		switch p.Kind {
		case problem.DevicesRejected, problem.AccessRevoked, problem.DevicesLimited, problem.QuotaExceeded, problem.ClientIDShared, problem.MessagesRejected, problem.SubscriptionsRejected, problem.BridgeLoop:
		default:
			continue
		}
		if p.Kind == problem.ClientIDShared && p.User+p.Address != "" {
			continue // a second user has the id, and neither is rejected
		}
		key := p.Client
		if key == "" {
			key = "\x00" + p.User + "\x00" + p.Address // client ids can't contain a zero byte
		}
		d := all[key]
		switch {
		case p.Client+p.User+p.Address == "": // affects many devices, and is shown in the status instead
		case d == nil:
			all[key] = &api.Device{Device: status.Device{Client: p.Client, User: p.User, Address: p.Address, Seen: p.Last}, Rejected: p.Reason, RejectedCount: p.Count}
		default:
			d.Rejected += "; " + p.Reason
			d.RejectedCount += p.Count
		}
	}
	return all
}

// addDevice adds d to l if it matches filter, which must be lowercase.
func addDevice(l *api.DeviceList, d *api.Device, filter string) {
	if filter != "" && !slices.ContainsFunc([]string{d.Client, d.User, d.Address, d.Rejected}, func(text string) bool {
		return strings.Contains(strings.ToLower(text), filter)
	}) {
		return
	}
	l.Total++
	if d.IsOffline() {
		l.Offline++
	}
	l.Devices = append(l.Devices, *d)
	if len(l.Devices) == 2*api.MaxDevices { // bounds memory use, even with 10,000 devices
		l.Sort()
	}
}
