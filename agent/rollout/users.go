package rollout

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"cistern/agent/admin/audit"
	"cistern/agent/api"
	"cistern/agent/config/configdata"
	"cistern/bridge/auth/certs"
	"cistern/bridge/auth/operator"
	"cistern/bridge/auth/userlist"
	"cistern/bridge/auth/users"
	"cistern/bridge/downlink"
	"cistern/bridge/mqtt"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/human"
	"cistern/segstore/table"
)

// changeUsers applies a [userlist.Request]. It has no health check and no rollback: a revocation is meant to stop traffic.
func (s *SiteConfig) changeUsers(ctx context.Context, plain []byte, record *audit.Record) (response configdata.Response, err error) {
	request, revision, by, err := s.verifyUserRequest(plain)
	if err != nil {
		return response, err
	}
	record.Who = "operator " + by.Label()
	record.Result = audit.Failed
	if err := s.checkNotInFuture(revision); err != nil {
		return response, err
	}
	s.table.AwaitInSync(ctx)
	if err := s.gateway.Users.AwaitCaughtUp(ctx); err != nil {
		return response, errors.Join(downlink.ErrNotNow, err)
	}
	response = configdata.Response{Outcome: configdata.Outcome{Revision: revision, Label: request.Label, State: configdata.Committed}}
	response.HasCertificates = s.acceptsCertificates()
	changes := s.selectChanges(request, revision, &response)
	record.Details = audit.UsersOf(changes)
	if err := s.gateway.Users.Put(ctx, changes...); err != nil {
		isFinal := errors.Is(err, fault.Invalid) || errors.Is(err, table.ErrFull)
		if !isFinal { // the operator may be long gone, and a revocation must not depend on one attempt
			return response, errors.Join(downlink.ErrNotNow, err)
		}
		response.State = configdata.NotAllowed
		response.Reason = "the site can't store these users"
		response.Detail = err.Error()
		response.Skipped = nil
	}
	switch {
	case response.State != configdata.Committed:
	case len(changes) == 0:
		record.Result = audit.Repeated
	default:
		record.Result = audit.OK
	}
	if err := s.rememberUserChange(ctx, response.Outcome); err != nil {
		return response, errors.Join(downlink.ErrNotNow, err)
	}
	return response, nil
}

// verifyUserRequest decodes a request, and checks that an operator has signed all of its changes for this site, at one time.
func (s *SiteConfig) verifyUserRequest(plain []byte) (request *userlist.Request, revision int64, by operator.PublicKey, err error) {
	request = new(userlist.Request)
	if err := json.Unmarshal(plain, request); err != nil {
		return nil, 0, by, err
	}
	if n := len(request.Changes); n == 0 || n > api.MaxUserChanges {
		return nil, 0, by, fmt.Errorf("it has %d users, and must have 1 to %d", n, api.MaxUserChanges)
	}
	revision = int64(operator.Revision([]byte(request.Changes[0].Value)))
	for _, c := range request.Changes {
		var row operator.Row
		row, by, err = s.operators.Open(operator.Row{Table: userlist.Table, Site: s.gateway.Config.Gateway.Site, Key: c.Name}, []byte(c.Value))
		if err != nil || int64(row.Revision) != revision {
			return nil, 0, by, fmt.Errorf("the change is %w", operator.ErrSignature)
		}
	}
	return request, revision, by, nil
}

// selectChanges returns the changes that the site still has to store, and notes the others in the response. One user that
// can't be changed does not hold up the rest.
func (s *SiteConfig) selectChanges(request *userlist.Request, revision int64, response *configdata.Response) (changes []userlist.Change) {
	var skipped []string
	skip := func(name, reason string) {
		skipped = append(skipped, name)
		response.Reason = reason
	}
	for _, c := range request.Changes {
		current := s.gateway.Users.Entry(c.Name)
		hasTopics := users.TopicsOf(string(operator.Value([]byte(c.Value)))) != nil
		keepsTopics := request.SetsTopics || hasTopics || current.Topics == nil
		switch {
		case current.Row == c.Value: // a repeated request
		case current.Revision >= uint64(revision):
			skip(c.Name, "the site has a later change: it is an old request, or a workstation's clock is wrong")
		case c.IsRemoval(): // even from before a restart, since another operator's revocation is not in the card's directory
			changes = append(changes, c)
			if current.Row == "" && !current.InFile {
				response.UnknownUsers = append(response.UnknownUsers, c.Name)
			}
		case revision <= s.restarted():
			skip(c.Name, reasonBeforeRestart)
		case !keepsTopics:
			skip(c.Name, "it would lose topics that the site's directory lacks: specify them with --topic")
		default:
			changes = append(changes, c)
		}
	}
	if len(skipped) > 0 {
		response.State = configdata.NotAllowed
		response.Reason = fmt.Sprintf("%d of %s not changed: %s", len(skipped), human.Plural(len(request.Changes), "user"), response.Reason)
		response.Detail = human.Names(skipped)
	}
	if len(skipped) < len(request.Changes) {
		response.Skipped = skipped
	}
	return changes
}

// acceptsCertificates reports whether a client can log in with a name that the site has no password for.
func (s *SiteConfig) acceptsCertificates() bool {
	hasCA := func(l certs.Server) bool { return l.CAFile != "" }
	c := s.gateway.Config
	return hasCA(c.Kafka.Server) || slices.ContainsFunc(c.MQTT.Listeners, func(l mqtt.Listener) bool { return hasCA(l.Server) })
}
