package mqttsink

import (
	"cmp"
	"errors"
	"strings"

	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/packet"
)

// refusal is a client.Rejection with its meaning for the uplink.
type refusal struct {
	client.Rejection
	local string // replaces the text, if it is the sink that rejects a record
}

func newRefusal(t packet.Type, r packet.Reason, p *packet.Properties) *refusal {
	return &refusal{Rejection: *client.NewRejection(t, r, p)}
}

// withHint returns a *refusal if err is a *client.Rejection, and otherwise err.
func withHint(err error) error {
	if r, ok := errors.AsType[*client.Rejection](err); ok {
		return &refusal{Rejection: *r}
	}
	return err
}

// Error returns the name of the reason code in the MQTT standard, and the cure.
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

// name returns the reason as it is shown in the quarantine, such as NOT_AUTHORIZED.
func (r *refusal) name() string {
	return strings.ToUpper(strings.NewReplacer(" ", "_", "-", "_").Replace(r.Reason.String()))
}

// isPermanent reports whether the broker will never take the refused record.
func (r *refusal) isPermanent() bool {
	return r.Packet != packet.TypeDisconnect && answers[r.Reason].meaning == permanent
}

// isThrottling reports whether the broker asks for fewer messages per second.
func (r *refusal) isThrottling() bool {
	return r.Reason == packet.MessageRateTooHigh || r.Reason == packet.QuotaExceeded
}

// meaning is the meaning of a reason code for the message that the broker has refused.
type meaning uint8

const (
	unclear   meaning = iota // the reason is this record, or a problem of the broker
	permanent                // the broker will never take this record
	temporary                // the broker will take this record later
)

// answer has the meaning of a reason code, and the cure.
type answer struct {
	meaning     meaning
	cure        string // for the operator; empty if there is nothing to do, or the broker's log has the reason
	connectCure string // other cure, if the code refuses a connection
}

// answers has the reason codes that have a clear meaning or a cure.
var answers = map[packet.Reason]answer{
	packet.Success:                     {meaning: temporary}, // of DISCONNECT
	packet.UnspecifiedError:            {cure: "the broker's log may have the reason"},
	packet.ImplementationSpecificError: {cure: "the broker's log may have the reason"},
	packet.ClientIdentifierNotValid:    {connectCure: "check client_id"},
	packet.BadUserNameOrPassword:       {connectCure: "check user and password_file"},
	packet.NotAuthorized: {permanent, "allow this gateway to write the topic in the broker's access list",
		"check user, password_file and the broker's access list"},
	packet.ServerUnavailable:        {meaning: temporary},
	packet.ServerBusy:               {meaning: temporary},
	packet.Banned:                   {temporary, "the broker has banned this gateway's client_id, user or address", ""},
	packet.ServerShuttingDown:       {meaning: temporary},
	packet.BadAuthenticationMethod:  {connectCure: "the broker needs another way to log in than user and password"},
	packet.KeepAliveTimeout:         {temporary, "the uplink may be too slow for the largest records: raise the broker's keep alive", ""},
	packet.SessionTakenOver:         {temporary, "another client connects with the same client_id: give each its own", ""},
	packet.TopicNameInvalid:         {permanent, "the broker does not allow such a topic", "check client_id"},
	packet.PacketIdentifierInUse:    {meaning: temporary},
	packet.PacketIdentifierNotFound: {meaning: temporary},
	packet.ReceiveMaximumExceeded:   {temporary, "lower window in [uplink.mqtt]", ""},
	packet.PacketTooLarge:           {permanent, "raise the broker's limit for the size of messages", ""},
	packet.MessageRateTooHigh:       {temporary, "raise the broker's rate limit for this gateway", ""},
	packet.QuotaExceeded: {temporary, "raise the broker's quota for this gateway",
		"raise the broker's quota of sessions for this user: records and reports take one each"},
	packet.AdministrativeAction:   {temporary, "an operator of the broker has ended it", ""},
	packet.PayloadFormatInvalid:   {permanent, "the device has marked the payload as text, but it is not valid UTF-8", ""},
	packet.RetainNotSupported:     {cure: "set retain = false in [uplink.mqtt]"},
	packet.QoSNotSupported:        {temporary, "set qos = 1 in [uplink.mqtt]", ""},
	packet.UseAnotherServer:       {temporary, "set url in [uplink.mqtt] to the other server", ""},
	packet.ServerMoved:            {temporary, "set url in [uplink.mqtt] to the other server", ""},
	packet.ConnectionRateExceeded: {meaning: temporary},
	packet.MaximumConnectTime:     {meaning: temporary},
}
