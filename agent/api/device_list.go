package api

import (
	"cmp"
	"context"
	"net/url"
	"slices"
	"strconv"

	"cistern/bridge/status"
)

// MaxDevices limits the length of a DeviceList. Use a filter to find devices beyond the limit.
const MaxDevices = 1000

// DeviceList lists the MQTT clients of one gateway or of a whole site. It includes connected clients,
// rejected clients, and clients that have a session but are not connected to any gateway in the site.
type DeviceList struct {
	Devices     []Device `json:"devices"`               // rejected devices first, then by client id; at most MaxDevices
	Total       int      `json:"total"`                 // number of devices that match the filter
	Offline     int      `json:"offline"`               // how many of those are offline but have a session
	Unreachable []string `json:"unreachable,omitempty"` // gateways that did not respond, and whose devices are missing
}

// Device is one MQTT client.
type Device struct {
	status.Device
	Gateway       string `json:"gateway,omitempty"`        // where it is connected or rejected; set only in a site-wide list
	Rejected      string `json:"rejected,omitempty"`       // why the device or its messages are currently rejected
	RejectedCount int64  `json:"rejected_count,omitempty"` // number of rejected connections, messages and subscriptions
}

// IsOffline reports whether the device only has a session: it is neither connected nor rejected.
func (d *Device) IsOffline() bool { return !d.Connected && d.Rejected == "" }

// Sort sorts the devices and removes those beyond MaxDevices.
func (l *DeviceList) Sort() {
	slices.SortFunc(l.Devices, func(a, b Device) int {
		return cmp.Or(cmp.Compare(min(1, b.RejectedCount), min(1, a.RejectedCount)), cmp.Compare(a.Client, b.Client), cmp.Compare(a.Gateway, b.Gateway), b.Seen.Compare(a.Seen))
	})
	l.Devices = l.Devices[:min(len(l.Devices), MaxDevices)]
}

// Devices returns the MQTT clients that match filter: see health.ListDevices. The list covers the whole site,
// unless c was returned by [Client.ForGateway]. A gateway that does not respond is not an error: see
// DeviceList.Unreachable. See [Client] for the possible errors.
func (c *Client) Devices(ctx context.Context, filter string) (*DeviceList, error) {
	return read[*DeviceList](ctx, c, "/devices", url.Values{"filter": {filter}, "site": {strconv.FormatBool(c.target == "")}})
}

// OwnDevices is like Devices, but the gateway does not query the others in its site. See [Client] for the
// possible errors.
func (c *Client) OwnDevices(ctx context.Context, filter string) (*DeviceList, error) {
	return read[*DeviceList](ctx, c, "/devices", url.Values{"filter": {filter}})
}

// ForgetDevice releases a client id on all gateways in the site: see mqtt.Server.Forget.
var ForgetDevice = action[DeviceRequest](Route{Pattern: "POST /devices/forget"})

// DeviceRequest is the request of ForgetDevice.
type DeviceRequest struct {
	Client string `json:"client"`
}
