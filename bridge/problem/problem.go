// Package problem describes why clients cannot connect or why their requests are rejected. The MQTT server,
// the Kafka server and the admin API all report problems in this form, and the gateway's status shows them as
// warnings.
package problem

import (
	"time"

	"cistern/gossip/base/quota"
)

// Problem is a reason why a device cannot connect or why its messages are not being stored. Client, User and
// Address are empty if they are unknown, or if the entry covers several devices.
type Problem struct {
	Kind    string    `json:"kind"`
	Client  string    `json:"client_id,omitempty"`
	User    string    `json:"user,omitempty"`
	Address string    `json:"address,omitempty"`
	Topic   string    `json:"topic,omitempty"` // topic of the last rejected message
	Reason  string    `json:"reason"`
	Denied  bool      `json:"denied,omitempty"` // the reason is an ACL
	Count   int64     `json:"count,omitempty"`
	First   time.Time `json:"first,omitzero"`
	Last    time.Time `json:"last,omitzero"`

	LongestPause time.Duration `json:"-"` // between two occurrences

	WrongPassword bool `json:"-"` // the user is unknown, or the password is wrong

	Limit     string `json:"-"` // for QuotaExceeded, which limit was hit; each limit has its own entry
	Uncertain bool   `json:"-"` // may be due to a network outage or a server restart, so it is listed only if it recurs
	IsOngoing bool   `json:"-"` // it was reported before and still holds, so it is not counted again
}

// Values for Problem.Kind.
const (
	DevicesRejected  = "devices_rejected"
	AccessRevoked    = "access_revoked"
	DevicesLimited   = "devices_limited"
	QuotaExceeded    = "quota_exceeded"
	ClientIDShared   = "client_id_shared"
	MessagesRejected = "messages_rejected"
	MessagesWithheld = "messages_withheld" // rejected, and not answered; its own kind, so that it is not crowded out

	SubscriptionsRejected = "subscriptions_rejected"
	BridgeLoop            = "bridge_loop"
	KafkaRequestRejected  = "kafka_request_rejected"

	FileInvalid         = "file_invalid"         // the ACL or a certificate is partly or entirely unusable
	CertificateExpiring = "certificate_expiring" // a certificate expires soon
	CertificateUnusable = "certificate_unusable" // a listener's certificate is missing or has expired
)

// FromShortage returns the problem to report for a principal that was throttled or evicted for exceeding its
// quota.
func FromShortage(s quota.Shortage) Problem {
	return Problem{Kind: QuotaExceeded, User: s.Principal.User, Address: s.Principal.Address, Reason: s.String(), Limit: s.Resource}
}
