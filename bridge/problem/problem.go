// Package problem describes why clients can't connect, or why their requests are rejected. The MQTT server, the Kafka
// server and the admin API report problems in this form, and the gateway's status shows them as warnings.
package problem

import (
	"strings"
	"time"

	"cistern/gossip/base/quota"
)

// Problem is a reason why a device can't connect, or why its messages are not stored. Client, User and Address are empty if
// they are unknown, or if the entry is for several devices.
type Problem struct {
	Kind    string    `json:"kind"`
	Client  string    `json:"client_id,omitempty"`
	User    string    `json:"user,omitempty"`
	Address string    `json:"address,omitempty"`
	Topic   string    `json:"topic,omitempty"` // of the last refused message
	Reason  string    `json:"reason"`
	Count   int64     `json:"count,omitempty"`
	First   time.Time `json:"first,omitzero"`
	Last    time.Time `json:"last,omitzero"`

	Limit     string `json:"-"` // of a QuotaExceeded: each limit has its own entry
	Uncertain bool   `json:"-"` // a lost network or a start of the server may be the cause, so the problem is listed only after repetitions
}

// The kinds of Problem. Each is the code of a warning.
const (
	DevicesRejected  = "DEVICES_REJECTED"
	AccessRevoked    = "ACCESS_REVOKED"
	DevicesLimited   = "DEVICES_LIMITED"
	QuotaExceeded    = "QUOTA_EXCEEDED"
	ClientIDShared   = "CLIENT_ID_SHARED"
	MessagesRejected = "MESSAGES_REJECTED"

	SubscriptionsRejected = "SUBSCRIPTIONS_REJECTED"
	BridgeLoop            = "BRIDGE_LOOP"
	KafkaRequestRejected  = "KAFKA_REQUEST_REJECTED"

	FileInvalid         = "FILE_INVALID"         // the access rules or a certificate can't be used, or only in part
	CertificateExpiring = "CERTIFICATE_EXPIRING" // it expires soon
	CertificateUnusable = "CERTIFICATE_UNUSABLE" // a listener has no certificate, or an expired one
)

// ACLReason begins the reason of each problem that an ACL has caused.
const ACLReason = "the access rules "

// IsDenial reports whether an ACL has denied the message or subscription.
func (p *Problem) IsDenial() bool { return strings.Contains(p.Reason, ACLReason) }

// ShareProblem returns the problem of a holder that has given way.
func ShareProblem(s quota.Shortage) Problem {
	return Problem{Kind: QuotaExceeded, User: s.Principal.User, Address: s.Principal.Address, Reason: s.String(), Limit: s.Resource}
}
