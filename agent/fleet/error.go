package fleet

import (
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"cistern/agent/api"
	"cistern/bridge/drain"
	"cistern/bridge/drain/kafkasink"
	"cistern/bridge/kafka"
	"cistern/gossip/base/human"
)

// Codes of the problems that a Reader reports.
const (
	upstreamUnreadable api.Code = "UPSTREAM_UNREADABLE"
	stillReading       api.Code = "REPORTS_BEHIND"
	reportTimes        api.Code = "REPORT_TIMES"
	reportsSampled     api.Code = "REPORTS_SAMPLED"
	clockAhead         api.Code = "CLOCK_AHEAD"
)

// ErrNoTopic is the cause of an Error if the topic does not exist.
var ErrNoTopic error = kerr.UnknownTopicOrPartition

// Error is a failure to read the topic, with a hint on how to fix it. Its text includes the cause.
type Error struct {
	Err  error
	Hint string // "" if the error text already includes the fix
}

func (e *Error) Error() string { return e.Err.Error() }
func (e *Error) Unwrap() error { return e.Err }

// isTransient reports whether err is likely to clear within seconds.
func isTransient(err error) bool {
	retriable := kafka.Code(err) != "" && kerr.IsRetriable(err) && !errors.Is(err, ErrNoTopic)
	return retriable || errors.Is(err, kafka.ErrUnknownBroker)
}

// explain returns err as an *Error, or nil for nil.
func (r *Reader) explain(err error) error { return Explain(&r.config, r.topic, err) }

// Explain wraps an error from reading a topic with the config c in an [*Error] that adds a hint. It returns
// nil if err is nil.
func Explain(c *kafka.Config, topic string, err error) error {
	is := func(e error) bool { return errors.Is(err, e) }
	server, fault, hint := c.Brokers[0], "", ""
	user, principal := c.Principal()
	op, isDial := errors.AsType[*net.OpError](err)
	isDial = isDial && op.Op == "dial"
	switch {
	case err == nil:
		return nil
	case is(ErrNoTopic):
		fault = fmt.Sprintf("topic %q does not exist upstream: no gateway has reported yet", topic)
		hint = "gateways create it with their first report; if they are not allowed to, create it with `" + kafkasink.CreatePostsCommand(server, topic) + "`"
	case is(kerr.TopicAuthorizationFailed):
		fault = fmt.Sprintf("no permission to read upstream topic %q for %s", topic, user)
		hint = c.PermissionHint(fmt.Sprintf("allow it: `kafka-acls.sh --bootstrap-server %s --add --allow-principal %s --operation Read --topic %s`", server, principal, topic))
	case is(kerr.SaslAuthenticationFailed) && c.SASL != nil && c.SASL.Mechanism == kafka.OAuthBearer:
		fault, hint = "the upstream rejects the token", "renew token_file, or correct scope and extensions in [uplink.kafka.sasl]"
	case is(kerr.SaslAuthenticationFailed) && c.UsesIAM():
		fault, hint = "MSK rejects the AWS credentials", kafka.IAMAuthHint
	case is(kerr.SaslAuthenticationFailed), is(kafka.ErrAuth) && is(io.ErrUnexpectedEOF):
		fault = fmt.Sprintf("the upstream rejects %s or the password", user)
		hint = "check the user, the password file and the mechanism"
	case is(kafka.ErrTLS):
		fault, hint = "the upstream requires TLS on this port", "use --tls, or enabled = true in [uplink.kafka.tls]"
	case is(kafka.ErrNoTLS):
		fault, hint = "the upstream does not use TLS on this port", "specify its TLS port, or connect without TLS"
	case errors.As(err, new(x509.UnknownAuthorityError)):
		fault = "the upstream's certificate is signed by an unknown CA"
		hint = "specify the CA certificate with --ca-file, or as ca_file in [uplink.kafka.tls]"
	case drain.CertificateHint(err) != "":
		fault, hint = "no TLS connection to the upstream", drain.CertificateHint(err)
	case is(io.ErrUnexpectedEOF) && c.TLS == nil:
		fault, hint = "the upstream closed the connection", "this port may require TLS or a user: --tls, --user"
	case is(io.ErrUnexpectedEOF) && c.SASL == nil:
		fault, hint = "the upstream closed the connection", "it may require a user: --user"
	case is(kafka.ErrNoBroker):
		fault = "the upstream is unreachable at " + strings.Join(c.Brokers, ", ")
		hint = "check the address, and whether a firewall blocks it from this host"
	case isDial:
		fault = "an upstream broker is unreachable at its advertised address"
		hint = "make that address reachable from this host, or fix the broker's advertised.listeners"
	default:
		return &Error{Err: err}
	}
	return &Error{fmt.Errorf("%s (%w)", fault, err), hint}
}

// topicProblem returns a problem that concerns the topic rather than a gateway.
func topicProblem(w api.Warning, detail string) Problem {
	return Problem{Warning: w, Gateways: []Affected{{Detail: detail}}}
}

// behind is the problem reported until the Reader reaches the end of the topic.
var behind = topicProblem(api.Warning{
	Code: stillReading, Severity: api.Warn, Title: "the reports are still being read",
	Hint: "Wait for this to finish. If it persists, check the link to the upstream.",
}, "")

// unreadable returns the problem reported when the topic can't be read.
func unreadable(err error) Problem {
	w := api.Warning{Code: upstreamUnreadable, Severity: api.Failing, Title: "the reports can't be read from the upstream"}
	if e, ok := errors.AsType[*Error](err); ok && e.Hint != "" {
		w.Hint = strings.ToUpper(e.Hint[:1]) + e.Hint[1:] + "."
	}
	return topicProblem(w, err.Error())
}

// createTime returns the problem reported when the topic uses producer timestamps.
func (r *Reader) createTime() Problem {
	return topicProblem(api.Warning{
		Code: reportTimes, Severity: api.Info, Title: "the reports carry the gateways' timestamps, not their arrival times",
		Hint: fmt.Sprintf("Gateways with a wrong clock may be shown as unresponsive. Fix the topic: `kafka-configs.sh --bootstrap-server %s --alter --entity-type topics --entity-name %s --add-config message.timestamp.type=LogAppendTime`.",
			r.config.Brokers[0], r.topic),
	}, "")
}

// sampled returns the problem reported when some of the topic's offsets were skipped.
func (r *Reader) sampled(skipped int64) Problem {
	return topicProblem(api.Warning{
		Code: reportsSampled, Severity: api.Info, Title: "the topic is large, so only samples of its older reports were read",
		Hint: fmt.Sprintf("A gateway that is unresponsive or removed may be shown with an older report, or be missing if it reported only briefly. Compact the topic: `kafka-configs.sh --bootstrap-server %s --alter --entity-type topics --entity-name %s --add-config cleanup.policy=compact`.",
			r.config.Brokers[0], r.topic),
	}, "up to "+human.Plural(skipped, "report")+" skipped")
}

// allUnresponsive returns the problem reported when either all gateways are unresponsive or the local clock is
// ahead.
func allUnresponsive(now time.Time) Problem {
	return topicProblem(api.Warning{
		Code: clockAhead, Severity: api.Warn, Title: "all gateways are unresponsive, or this host's clock is wrong",
		Hint: fmt.Sprintf("The clock shows %s UTC. With --watch, it is compared with the upstream's when the next report arrives.", now.UTC().Format(time.DateTime)),
	}, "")
}
