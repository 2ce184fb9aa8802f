package record

import (
	"cmp"
	"slices"
	"strconv"

	"cistern/segstore/batch"
)

// Rejection says why a message was rejected, and holds what it takes to judge it again. The record of a rejected message
// has its topic as its key, and always names its client and user.
type Rejection struct {
	Reason  string
	Address string // of the publisher
	ACL     string // as in session.Owner
	ACLUser string // the user name that this ACL goes by, which need not be proven
	// IsACLUnknown is true for a message that 0.10.0 has kept. It did not note the listener.
	IsACLUnknown bool
}

func (m *Mapper) addRejection(r *Rejection, provenUser string) {
	m.add(HeaderRejected, UnsafeBytes(r.Reason))
	m.addText(headerAddress, r.Address)
	m.addText(headerACL, r.ACL)
	if r.ACLUser != provenUser {
		m.addText(headerACLUser, r.ACLUser)
	}
}

// RejectionOf returns the Rejection in the record of a rejected message.
func RejectionOf(r *batch.Record) Rejection {
	return Rejection{
		Reason:  string(header(r, HeaderRejected)),
		Address: string(header(r, headerAddress)),
		ACL:     string(header(r, headerACL)),
		ACLUser: cmp.Or(string(header(r, headerACLUser)), UserOf(r)),

		IsACLUnknown: header(r, headerSize) != nil,
	}
}

// ClientOf returns the client ID in a record, or "".
func ClientOf(r *batch.Record) string { return string(header(r, HeaderClient)) }

// UserOf returns the proven user name in a record, or "".
func UserOf(r *batch.Record) string { return string(header(r, HeaderUser)) }

// KeptIDOf returns the value of HeaderKeptID, or "".
func KeptIDOf(r *batch.Record) string { return string(header(r, HeaderKeptID)) }

// IsTruncated reports whether a rejected message lacks the end of its payload. 0.10.0 kept only the start of large ones.
func IsTruncated(r *batch.Record) bool {
	size := header(r, headerSize)
	return size != nil && string(size) != strconv.Itoa(len(r.Value))
}

// Admitted returns the record that a rejected message becomes when a retry admits it to its stream. It keeps its time, and is
// marked as a copy, which hides it from subscribers. Only Key, Topic, Client, User and Tombstone of f apply. The result
// aliases r.
func Admitted(r *batch.Record, f *Options, retryID string) batch.Record {
	m := Mapper{record: batch.Record{Timestamp: r.Timestamp, Key: f.Key, Value: r.Value}}
	if len(r.Value) == 0 && f.Tombstone {
		m.record.Value = nil
	}
	m.record.Headers = make([]batch.RecordHeader, 0, len(r.Headers))
	m.addText(HeaderTopic, f.Topic)
	m.addText(HeaderClient, f.Client)
	m.addText(HeaderUser, f.User)
	m.addText(HeaderReplayed, retryID)
	for _, h := range r.Headers { // after the others, since the clock's must be the last one
		if !slices.Contains(headersWhileKept, h.Key) {
			m.add(h.Key, h.Value)
		}
	}
	return m.record
}

var headersWhileKept = []string{HeaderRejected, headerSize, headerACL, headerACLUser, HeaderKeptID, headerAddress, headerID, HeaderClient, HeaderUser}
