package api

import (
	"cmp"
	"context"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"time"

	"cistern/bridge/status"
)

// MaxDevices limits the length of a DeviceList. Use a filter to find devices beyond the limit.
const MaxDevices = 1000

// DeviceList lists the MQTT clients of one gateway or of a whole site. It includes connected clients,
// rejected clients, and offline clients, which are not connected to any gateway in the site.
type DeviceList struct {
	Time        time.Time `json:"time"`                  // by the gateway's clock, like all times in Devices
	Devices     []Device  `json:"devices"`               // those with problems first: see Sort; at most MaxDevices
	Total       int       `json:"total"`                 // number of devices that match the query
	Offline     int       `json:"offline"`               // how many of those are offline
	Unreachable []string  `json:"unreachable,omitempty"` // gateways that did not respond, and whose connected devices are missing
}

// DeviceQuery selects the devices of a DeviceList. The zero value selects all.
type DeviceQuery struct {
	Filter string // part of the client id, user, address or rejection reason; ignores case
	Client string // a whole client id; if set, the list includes each device's status.Session
	Values bool   // include each device's Latest; only together with Client
}

// Device is one MQTT client.
type Device struct {
	status.Device
	Gateway       string `json:"gateway,omitempty"`        // where it is connected or rejected; set only in a site-wide list
	Rejected      string `json:"rejected,omitempty"`       // why the device or its messages are currently rejected
	RejectedCount int64  `json:"rejected_count,omitempty"` // number of rejected connections, messages and subscriptions

	// Latest has the device's own last message on each of Topics. It is set only if values were requested. It lacks
	// a topic if that message was not stored or has expired, or if the client may not read it.
	Latest        []TopicValue `json:"latest,omitempty"`
	LatestProblem string       `json:"latest_problem,omitempty"` // why Latest may be incomplete or outdated, such as an unavailable partition
}

// TopicValue is a stored message.
type TopicValue struct {
	Topic string    `json:"topic"`
	Time  time.Time `json:"time"` // when a gateway received it
	Payload

	TimeUncertain bool `json:"time_uncertain,omitempty"` // Time is from a clock that was not set, and can't be corrected
}

// Payload is the beginning of a message's payload. It is in Text if it is valid UTF-8, and in Binary
// otherwise.
type Payload struct {
	Text      string `json:"text,omitempty"`
	Binary    []byte `json:"base64,omitempty"`
	Size      int    `json:"size"`                // of the whole payload, in bytes
	Truncated bool   `json:"truncated,omitempty"` // only the beginning is included
}

// IsOffline reports whether the device is neither connected nor rejected.
func (d *Device) IsOffline() bool { return !d.Connected && d.Rejected == "" }

// Merge returns the better of two descriptions of a device that is not connected, with the messages and rejections
// of both. That is the later one, unless it is known only from a stored session. other may be the zero value.
func (d *Device) Merge(other Device) Device {
	isOtherBetter := other.Seen.After(d.Seen)
	if (d.LastGateway == "") != (other.LastGateway == "") {
		isOtherBetter = d.LastGateway == ""
	}
	merged := *d
	if isOtherBetter {
		merged = other
	}
	topics := slices.Concat(d.Topics, other.Topics)
	slices.Sort(topics)
	topics = slices.Compact(topics)
	merged.Topics = topics[:min(len(topics), status.MaxDeviceTopics)]
	merged.MoreTopics = d.MoreTopics || other.MoreTopics || len(topics) > len(merged.Topics)
	merged.Fingerprints = nil
	for _, topic := range merged.Topics {
		last := d.Fingerprint(topic)
		if f := other.Fingerprint(topic); f.Time.After(last.Time) {
			last = f
		}
		if last.Topic != "" {
			merged.Fingerprints = append(merged.Fingerprints, last)
		}
	}
	if merged.Published.IsZero() { // a gateway of an earlier version does not know it
		merged.Published = cmp.Or(d.Published, other.Published)
	}
	merged.RejectedCount = d.RejectedCount + other.RejectedCount
	return merged
}

// mergeRuns replaces the runs of each script with one device. Rejected runs are kept apart by their reason.
func (l *DeviceList) mergeRuns() {
	type key struct{ script, rejected string }
	scripts := map[key]Device{}
	l.Devices = slices.DeleteFunc(l.Devices, func(d Device) bool {
		if d.Script == "" {
			return false
		}
		k := key{d.Script, d.Rejected}
		if _, isRepeat := scripts[k]; isRepeat {
			l.Count(&d, -1)
		}
		scripts[k] = d.Merge(scripts[k])
		return true
	})
	l.Devices = slices.AppendSeq(l.Devices, maps.Values(scripts))
}

// Count adds n devices like d to the totals.
func (l *DeviceList) Count(d *Device, n int) {
	l.Total += n
	if d.IsOffline() {
		l.Offline += n
	}
}

// Groups of devices, in the order in which they are listed.
const (
	groupRejected = iota
	groupUnexpected
	groupSilent
	groupConnected
	groupExpected
	groupTransient
)

func (d *Device) group() int {
	switch {
	case d.Rejected != "":
		return groupRejected
	case d.Absence == status.AbsenceUnexpected:
		return groupUnexpected
	case d.Silent:
		return groupSilent
	case d.Connected:
		return groupConnected
	case d.Absence == status.AbsenceTransient:
		return groupTransient
	}
	return groupExpected
}

// Sort sorts the devices and removes those beyond MaxDevices. Rejected devices come first, then those that are
// unexpectedly offline, silent or connected, and transient clients last. Each group is sorted by client id,
// except that unexpectedly offline devices are sorted by when they connected: a flood of new client ids must not
// push a real device out of view. The runs of a script become one device.
func (l *DeviceList) Sort() {
	l.mergeRuns()
	slices.SortFunc(l.Devices, func(a, b Device) int {
		order := cmp.Compare(a.group(), b.group())
		if order == 0 && a.group() == groupUnexpected {
			order = a.Since.Compare(b.Since)
		}
		return cmp.Or(order, cmp.Compare(a.Client, b.Client), cmp.Compare(a.Gateway, b.Gateway), cmp.Compare(a.User, b.User), b.Seen.Compare(a.Seen))
	})
	l.Devices = l.Devices[:min(len(l.Devices), MaxDevices)]
}

// Devices returns the MQTT clients that match q. The list covers the whole site,
// unless c was returned by [Client.ForGateway]. A gateway that does not respond is not an error: see
// DeviceList.Unreachable. See [Client] for the possible errors.
func (c *Client) Devices(ctx context.Context, q DeviceQuery) (*DeviceList, error) {
	query := url.Values{"filter": {q.Filter}, "client": {q.Client}, "site": {strconv.FormatBool(c.target == "")}}
	if q.Values { // earlier versions reject the parameter
		query.Set("values", "true")
	}
	return read[*DeviceList](ctx, c, "/api/v1/devices", query)
}

// OwnDevices is like Devices, but the gateway does not query the others in its site, and q.Values is ignored.
// See [Client] for the possible errors.
func (c *Client) OwnDevices(ctx context.Context, q DeviceQuery) (*DeviceList, error) {
	return read[*DeviceList](ctx, c, "/api/v1/devices", url.Values{"filter": {q.Filter}, "client": {q.Client}})
}

// GetRoster returns a gateway's roster to another gateway of its site, which sends the version that it already has.
// The request is a roster.Version and the response a roster.Snapshot, both as JSON. They travel as bytes, so that
// Client does not escape the control characters in a client id.
var GetRoster = endpoint[[]byte, []byte](Route{Pattern: "POST /api/v1/devices/roster", BetweenGateways: true, ReadOnly: true, Unaudited: true})

// ForgetDevice releases a client id on all gateways in the site.
var ForgetDevice = action[DeviceRequest](Route{Pattern: "POST /api/v1/devices/forget"})

// DeviceRequest is the request of ForgetDevice.
type DeviceRequest struct {
	Client string `json:"client"`
}
