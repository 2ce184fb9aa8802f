package api

import (
	"cmp"
	"context"
	"net/url"
	"slices"
	"strconv"

	"cistern/bridge/status"
)

// MaxDevices limits the length of a DeviceList. A filter finds the other devices.
const MaxDevices = 1000

// DeviceList has the MQTT clients of one gateway, or of all of a site: the connected ones, those with a session that are connected
// to no gateway of the site, and those that are refused.
type DeviceList struct {
	Devices     []Device `json:"devices"`               // refused ones first, then by client id; MaxDevices at most
	Total       int      `json:"total"`                 // number of devices that match the filter
	Offline     int      `json:"offline"`               // of these, the ones that only have a session
	Unreachable []string `json:"unreachable,omitempty"` // gateways that do not answer; their devices are missing
}

// Device is one MQTT client.
type Device struct {
	status.Device
	Gateway       string `json:"gateway,omitempty"`        // at which it is connected or refused; only in the list of a site
	Rejected      string `json:"rejected,omitempty"`       // why the device, or its messages, are refused now
	RejectedCount int64  `json:"rejected_count,omitempty"` // connects, messages and subscriptions that were refused
}

// IsAway reports whether the device only has a session: it is neither connected nor rejected.
func (d *Device) IsAway() bool { return !d.Connected && d.Rejected == "" }

// Sort sorts the devices and removes those beyond MaxDevices.
func (l *DeviceList) Sort() {
	slices.SortFunc(l.Devices, func(a, b Device) int {
		return cmp.Or(cmp.Compare(min(1, b.RejectedCount), min(1, a.RejectedCount)), cmp.Compare(a.Client, b.Client), cmp.Compare(a.Gateway, b.Gateway), b.Seen.Compare(a.Seen))
	})
	l.Devices = l.Devices[:min(len(l.Devices), MaxDevices)]
}

// Devices returns the MQTT clients that match a filter: see health.ListDevices. They are those of the whole site, unless the client is
// from Of. A gateway that does not respond is no error: see DeviceList.Unreachable. The errors are those of any [Client] request.
func (c *Client) Devices(ctx context.Context, filter string) (*DeviceList, error) {
	return read[*DeviceList](ctx, c, "/devices", url.Values{"filter": {filter}, "site": {strconv.FormatBool(c.of == "")}})
}

// OwnDevices is like Devices, but the gateway does not ask the others of its site. Its errors are those of any [Client] request.
func (c *Client) OwnDevices(ctx context.Context, filter string) (*DeviceList, error) {
	return read[*DeviceList](ctx, c, "/devices", url.Values{"filter": {filter}})
}

// ForgetDevice frees a client id at all gateways of the site: see mqtt.Server.Forget.
var ForgetDevice = action[DeviceOrder](Route{Pattern: "POST /devices/forget"})

// DeviceOrder is the request of ForgetDevice.
type DeviceOrder struct {
	Client string `json:"client"`
}
