package admin

import (
	"iter"
	"slices"
	"strings"
	"time"

	"cistern/agent/api"
	"cistern/bridge/problem"
	"cistern/bridge/status"
)

// ListDevices returns the devices that match q, including those that are known only from their problems.
func ListDevices(all iter.Seq[status.Device], problems []problem.Problem, q api.DeviceQuery) *api.DeviceList {
	list := &api.DeviceList{Time: time.Now().UTC(), Devices: []api.Device{}}
	rejected := rejectedDevices(problems)
	q.Filter = strings.ToLower(q.Filter)
	for d := range all {
		if q.Client == "" {
			d.Fingerprints = nil
		}
		one := api.Device{Device: d}
		// A different address means that a second device is using the client id.
		sameDevice := func(r *api.Device) bool { return !d.Connected || r.Address == "" || r.Address == d.Address }
		if r := rejected[d.Client]; r != nil && sameDevice(r) {
			one.Rejected = r.Rejected
			one.RejectedCount = r.RejectedCount
			delete(rejected, d.Client)
		}
		addDevice(list, &one, q)
	}
	for _, r := range rejected {
		addDevice(list, r, q)
	}
	list.Sort()
	return list
}

// rejectedDevices returns the devices with problems, by client id.
func rejectedDevices(problems []problem.Problem) map[string]*api.Device {
	all := map[string]*api.Device{}
	for _, p := range problems {
		switch p.Kind {
		case problem.DevicesRejected, problem.AccessRevoked, problem.DevicesLimited, problem.QuotaExceeded, problem.ClientIDShared,
			problem.MessagesRejected, problem.MessagesWithheld, problem.SubscriptionsRejected, problem.BridgeLoop:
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

// matches reports whether q, whose Filter must be lowercase, selects d.
func matches(q api.DeviceQuery, d *api.Device) bool {
	if q.Client != "" && d.Client != q.Client {
		return false
	}
	texts := []string{d.Client, d.User, d.Address, d.Rejected}
	return q.Filter == "" || slices.ContainsFunc(texts, func(text string) bool { return strings.Contains(strings.ToLower(text), q.Filter) })
}

// addDevice adds d to l if it matches q.
func addDevice(l *api.DeviceList, d *api.Device, q api.DeviceQuery) {
	if !matches(q, d) {
		return
	}
	l.Count(d, 1)
	l.Devices = append(l.Devices, *d)
	if len(l.Devices) == 2*api.MaxDevices { // bounds memory use, even with 10,000 devices
		l.Sort()
	}
}
