package mqtt

import (
	"cmp"
	"errors"
	"fmt"

	"cistern/bridge/auth"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
)

// Judge decides whether kept messages are allowed now. It caches what that takes, so it is for one goroutine and a short time.
type Judge struct {
	server      *Server
	router      *Router
	permissions map[aclSubject]auth.Permissions
}

// aclSubject holds all that a client's permissions depend on.
type aclSubject struct{ acl, user, client string }

// maxCachedPublishers allows for devices that take a new client ID for each message.
const maxCachedPublishers = 1024

// NewJudge returns a Judge with the current routes.
func (s *Server) NewJudge() *Judge {
	return &Judge{server: s, router: s.router(), permissions: map[aclSubject]auth.Permissions{}}
}

var errTruncated = fmt.Errorf("%w: only its first bytes were kept", ingest.ErrTooLarge)

// Readmit judges a kept message as if its publisher had sent it now. It returns the partition and the record that the message
// becomes, which aliases kept. If the message is still rejected, it returns the reason too, and the partition is invalid. The
// reason wraps ingest.ErrTooLarge if it is the size of this one message.
//
// It does not check whether the record is too large for the partition.
func (j *Judge) Readmit(kept *batch.Record, retryID string) (metadata.PartitionID, batch.Record, error) {
	client := record.ClientOf(kept)
	topic, err := j.check(kept, client)
	opts := record.Options{Key: kept.Key}
	if topic == "" {
		return nowhere, record.Admitted(kept, &opts, retryID), err
	}
	user := record.UserOf(kept)
	d := new(j.router.resolve(topic, origin{client, user}))
	if d.route == nil {
		return nowhere, record.Admitted(kept, &opts, retryID), cmp.Or(err, d.rejection())
	}
	if !d.route.AddsClient {
		client = ""
	}
	opts = j.router.recordOptions(d, client, user)
	return d.partition, record.Admitted(kept, &opts, retryID), err
}

// check returns the local topic of a kept message, or "" if it has none, and an error unless its publisher may send it.
func (j *Judge) check(kept *batch.Record, client string) (topic string, err error) {
	topic = string(kept.Key)
	s := j.server
	user := record.UserOf(kept)
	switch bridge := record.BridgeOf(kept); {
	case !record.IsTopic(topic):
		return "", errors.New("its topic is invalid")
	case record.IsTruncated(kept):
		return topic, errTruncated
	case bridge != "":
		return s.config.Bridges.LocalTopic(bridge, kept)
	case s.limits.PayloadBytes > 0 && len(kept.Value) > s.limits.PayloadBytes:
		return topic, fmt.Errorf("%w: %s", ingest.ErrTooLarge, errPayloadTooLarge.Detail)
	case user != "" && s.config.Accounts != nil && s.config.Accounts.Account(user).Removed:
		return topic, auth.ErrUserRemoved
	}
	return topic, j.checkACL(record.RejectionOf(kept), client, topic)
}

var errDeniedByListener = fmt.Errorf("%w: 0.10.0 did not note its listener, so each listener's acl_file must allow it", errDenied)

// checkACL returns an error unless the ACL that has to judge a kept message allows its topic.
func (j *Judge) checkACL(r record.Rejection, client, topic string) error {
	if !j.mayPublish(aclSubject{r.ACL, r.ACLUser, client}, topic) {
		return errDenied
	}
	if r.IsACLUnknown {
		for acl := range j.server.listenerACLs() {
			if !j.mayPublish(aclSubject{acl, r.ACLUser, client}, topic) {
				return errDeniedByListener
			}
		}
	}
	return nil
}

func (j *Judge) mayPublish(who aclSubject, topic string) bool {
	permissions, isCached := j.permissions[who]
	if !isCached {
		if len(j.permissions) == maxCachedPublishers {
			clear(j.permissions)
		}
		permissions = j.server.permissionsOf(session.Owner{User: who.user, ACL: who.acl}, who.client)
		j.permissions[who] = permissions
	}
	return permissions == nil || permissions.MayPublish(topic)
}
