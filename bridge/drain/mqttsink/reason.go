package mqttsink

import (
	"cmp"
	"errors"
	"strings"

	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/packet"
)

// rejection is a client.Rejection, interpreted for the uplink.
type rejection struct {
	client.Rejection
	local     string // overrides the error text when the sink itself rejects a record
	localName string // overrides the name, if no reason code says it
}

func newRejection(t packet.Type, r packet.Reason, p *packet.Properties) *rejection {
	return &rejection{Rejection: *client.NewRejection(t, r, p)}
}

// withHint converts a *client.Rejection into a rejection error whose text includes a hint. Other errors are
// returned unchanged.
func withHint(err error) error {
	if r, ok := errors.AsType[*client.Rejection](err); ok {
		return &rejection{Rejection: *r}
	}
	return err
}

// Error returns the name that the MQTT standard gives the reason code, followed by the fix if there is one.
func (r *rejection) Error() string {
	if r.local != "" {
		return r.local
	}
	a := reasonCodes[r.Reason]
	fix := a.fix
	if r.Packet == packet.TypeConnack {
		fix = cmp.Or(a.connectFix, fix)
	}
	if fix == "" {
		return r.Rejection.Error()
	}
	return r.Rejection.Error() + ": " + fix
}

// name returns the reason as it appears in the dead-letter queue, such as NOT_AUTHORIZED.
func (r *rejection) name() string {
	return cmp.Or(r.localName, strings.ToUpper(strings.NewReplacer(" ", "_", "-", "_").Replace(r.Reason.String())))
}

// isPermanent reports whether the broker will never accept the rejected record.
func (r *rejection) isPermanent() bool {
	return r.Packet != packet.TypeDisconnect && reasonCodes[r.Reason].class == permanent
}

// isThrottling reports whether the broker is asking for a lower message rate.
func (r *rejection) isThrottling() bool {
	return r.Reason == packet.MessageRateTooHigh || r.Reason == packet.QuotaExceeded
}

// failureClass says what a reason code implies for the message that the broker rejected.
type failureClass uint8

const (
	ambiguous failureClass = iota // the cause may be this record or a problem with the broker
	permanent                     // the broker will never accept this record
	temporary                     // the broker will accept this record later
)

// reasonInfo describes a reason code: what it means and how to fix it.
type reasonInfo struct {
	class      failureClass
	fix        string // for the operator; empty if there is nothing to do, or the broker's log has the reason
	connectFix string // used instead when the code rejects a connection
}

// reasonCodes lists the reason codes that have a clear meaning or a known fix.
var reasonCodes = map[packet.Reason]reasonInfo{
	packet.Success:                     {class: temporary}, // in DISCONNECT
	packet.UnspecifiedError:            {fix: "the broker's log may have the reason"},
	packet.ImplementationSpecificError: {fix: "the broker's log may have the reason"},
	packet.ClientIdentifierNotValid:    {connectFix: "check client_id"},
	packet.BadUserNameOrPassword:       {connectFix: "check user and password_file"},
	packet.NotAuthorized: {permanent, "allow this gateway to write to the topic in the broker's ACL",
		"check user, password_file and the broker's ACL"},
	packet.ServerUnavailable:        {class: temporary},
	packet.ServerBusy:               {class: temporary},
	packet.Banned:                   {temporary, "the broker has banned this gateway's client_id, user or address", ""},
	packet.ServerShuttingDown:       {class: temporary},
	packet.BadAuthenticationMethod:  {connectFix: "the broker requires an authentication method other than user and password"},
	packet.KeepAliveTimeout:         {temporary, "the uplink may be too slow for the largest records: raise the broker's keep alive", ""},
	packet.SessionTakenOver:         {temporary, "another client connects with the same client_id: give each its own", ""},
	packet.TopicNameInvalid:         {permanent, "the broker does not allow such a topic", "check client_id"},
	packet.PacketIdentifierInUse:    {class: temporary},
	packet.PacketIdentifierNotFound: {class: temporary},
	packet.ReceiveMaximumExceeded:   {temporary, "raise the broker's limit of messages in flight or, for an upstream, lower window in [uplink.mqtt]", ""},
	packet.PacketTooLarge:           {permanent, "raise the broker's message size limit", ""},
	packet.MessageRateTooHigh:       {temporary, "raise the broker's rate limit for this gateway", ""},
	packet.QuotaExceeded: {temporary, "raise the broker's quota for this gateway",
		"raise the broker's session quota for this user: records and reports use one session each"},
	packet.AdministrativeAction:   {temporary, "an operator of the broker has closed the connection", ""},
	packet.PayloadFormatInvalid:   {permanent, "the device has marked the payload as text, but it is not valid UTF-8", ""},
	packet.RetainNotSupported:     {fix: "set retain = false"},
	packet.QoSNotSupported:        {temporary, "set qos = 1", ""},
	packet.UseAnotherServer:       {temporary, "set url to the other server", ""},
	packet.ServerMoved:            {temporary, "set url to the other server", ""},
	packet.ConnectionRateExceeded: {class: temporary},
	packet.MaximumConnectTime:     {class: temporary},
}
