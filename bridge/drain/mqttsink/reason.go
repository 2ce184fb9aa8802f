package mqttsink

import (
	"cmp"
	"errors"
	"strings"

	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/packet"
)

// refusal is a client.Rejection, interpreted for the uplink.
type refusal struct {
	client.Rejection
	local string // overrides the error text when the sink itself rejects a record
}

func newRefusal(t packet.Type, r packet.Reason, p *packet.Properties) *refusal {
	return &refusal{Rejection: *client.NewRejection(t, r, p)}
}

// withHint converts a *client.Rejection into a rejection error whose text includes a hint. Other errors are
// returned unchanged.
func withHint(err error) error {
	if r, ok := errors.AsType[*client.Rejection](err); ok {
		return &refusal{Rejection: *r}
	}
	return err
}

// Error returns the name that the MQTT standard gives the reason code, followed by the fix if there is one.
func (r *refusal) Error() string {
	if r.local != "" {
		return r.local
	}
	a := answers[r.Reason]
	cure := a.cure
	if r.Packet == packet.TypeConnack {
		cure = cmp.Or(a.connectCure, cure)
	}
	if cure == "" {
		return r.Rejection.Error()
	}
	return r.Rejection.Error() + ": " + cure
}

// name returns the reason as it appears in the dead-letter queue, such as NOT_AUTHORIZED.
func (r *refusal) name() string {
	return strings.ToUpper(strings.NewReplacer(" ", "_", "-", "_").Replace(r.Reason.String()))
}

// isPermanent reports whether the broker will never accept the rejected record.
func (r *refusal) isPermanent() bool {
	return r.Packet != packet.TypeDisconnect && answers[r.Reason].meaning == permanent
}

// isThrottling reports whether the broker is asking for a lower message rate.
func (r *refusal) isThrottling() bool {
	return r.Reason == packet.MessageRateTooHigh || r.Reason == packet.QuotaExceeded
}

// meaning says what a reason code implies for the message that the broker rejected.
type meaning uint8

const (
	unclear   meaning = iota // the cause may be this record or a problem with the broker
	permanent                // the broker will never accept this record
	temporary                // the broker will accept this record later
)

// answer describes a reason code: what it means and how to fix it.
type answer struct {
	meaning     meaning
	cure        string // for the operator; empty if there is nothing to do, or the broker's log has the reason
	connectCure string // used instead when the code rejects a connection
}

// answers lists the reason codes that have a clear meaning or a known fix.
var answers = map[packet.Reason]answer{
	packet.Success:                     {meaning: temporary}, // in DISCONNECT
	packet.UnspecifiedError:            {cure: "the broker's log may have the reason"},
	packet.ImplementationSpecificError: {cure: "the broker's log may have the reason"},
	packet.ClientIdentifierNotValid:    {connectCure: "check client_id"},
	packet.BadUserNameOrPassword:       {connectCure: "check user and password_file"},
	packet.NotAuthorized: {permanent, "allow this gateway to write to the topic in the broker's ACL",
		"check user, password_file and the broker's ACL"},
	packet.ServerUnavailable:        {meaning: temporary},
	packet.ServerBusy:               {meaning: temporary},
	packet.Banned:                   {temporary, "the broker has banned this gateway's client_id, user or address", ""},
	packet.ServerShuttingDown:       {meaning: temporary},
	packet.BadAuthenticationMethod:  {connectCure: "the broker requires an authentication method other than user and password"},
	packet.KeepAliveTimeout:         {temporary, "the uplink may be too slow for the largest records: raise the broker's keep alive", ""},
	packet.SessionTakenOver:         {temporary, "another client connects with the same client_id: give each its own", ""},
	packet.TopicNameInvalid:         {permanent, "the broker does not allow such a topic", "check client_id"},
	packet.PacketIdentifierInUse:    {meaning: temporary},
	packet.PacketIdentifierNotFound: {meaning: temporary},
	packet.ReceiveMaximumExceeded:   {temporary, "lower window in [uplink.mqtt]", ""},
	packet.PacketTooLarge:           {permanent, "raise the broker's message size limit", ""},
	packet.MessageRateTooHigh:       {temporary, "raise the broker's rate limit for this gateway", ""},
	packet.QuotaExceeded: {temporary, "raise the broker's quota for this gateway",
		"raise the broker's session quota for this user: records and reports use one session each"},
	packet.AdministrativeAction:   {temporary, "an operator of the broker has closed the connection", ""},
	packet.PayloadFormatInvalid:   {permanent, "the device has marked the payload as text, but it is not valid UTF-8", ""},
	packet.RetainNotSupported:     {cure: "set retain = false in [uplink.mqtt]"},
	packet.QoSNotSupported:        {temporary, "set qos = 1 in [uplink.mqtt]", ""},
	packet.UseAnotherServer:       {temporary, "set url in [uplink.mqtt] to the other server", ""},
	packet.ServerMoved:            {temporary, "set url in [uplink.mqtt] to the other server", ""},
	packet.ConnectionRateExceeded: {meaning: temporary},
	packet.MaximumConnectTime:     {meaning: temporary},
}
