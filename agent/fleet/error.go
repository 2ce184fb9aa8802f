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

// Codes of problems of a Reader.
const (
	upstreamUnreadable api.Code = "UPSTREAM_UNREADABLE"
	stillReading       api.Code = "REPORTS_BEHIND"
	reportTimes        api.Code = "REPORT_TIMES"
	reportsSampled     api.Code = "REPORTS_SAMPLED"
	clockAhead         api.Code = "CLOCK_AHEAD"
)

// ErrNoTopic is the cause of an Error if the topic does not exist.
var ErrNoTopic error = kerr.UnknownTopicOrPartition

// Error is a failure to read the topic, with its cure. Its text has the cause.
type Error struct {
	Err  error
	Hint string // "" if it is in the text
}

func (e *Error) Error() string { return e.Err.Error() }
func (e *Error) Unwrap() error { return e.Err }

// isTransient reports whether err may end by itself within seconds.
func isTransient(err error) bool {
	return kafka.Code(err) != "" && kerr.IsRetriable(err) && !errors.Is(err, ErrNoTopic) || errors.Is(err, kafka.ErrUnknownBroker)
}

// explain returns err as an *Error, or nil for nil.
func (r *Reader) explain(err error) error { return Explain(&r.config, r.topic, err) }

// Explain returns an error in reading a topic with c as an *Error, or nil for nil.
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
		fault = fmt.Sprintf("topic %q does not exist at the centre: no gateway has reported yet", topic)
		hint = "gateways create it with their first report; if they may not create topics, do it with `" + kafkasink.CreatePostsCommand(server, topic) + "`"
	case is(kerr.TopicAuthorizationFailed):
		fault = fmt.Sprintf("no right to read topic %q at the centre for %s", topic, user)
		hint = c.PermissionHint(fmt.Sprintf("allow it: `kafka-acls.sh --bootstrap-server %s --add --allow-principal %s --operation Read --topic %s`", server, principal, topic))
	case is(kerr.SaslAuthenticationFailed) && c.SASL != nil && c.SASL.Mechanism == kafka.OAuthBearer:
		fault, hint = "the centre refuses the token", "renew token_file, or correct scope and extensions in [uplink.kafka.sasl]"
	case is(kerr.SaslAuthenticationFailed) && c.UsesIAM():
		fault, hint = "MSK rejects the AWS credentials", kafka.IAMAuthHint
	case is(kerr.SaslAuthenticationFailed), is(kafka.ErrAuth) && is(io.ErrUnexpectedEOF):
		fault = fmt.Sprintf("the centre refuses %s, or the password", user)
		hint = "correct the user, the file with the password, and the mechanism"
	case is(kafka.ErrTLS):
		fault, hint = "the centre requires TLS at this port", "use --tls, or enabled = true in [uplink.kafka.tls]"
	case is(kafka.ErrNoTLS):
		fault, hint = "the centre does not answer with TLS at this port", "name its port for TLS, or connect without TLS"
	case errors.As(err, new(x509.UnknownAuthorityError)):
		fault = "the authority of the centre's certificate is unknown"
		hint = "name the authority's certificate with --ca-file, or as ca_file in [uplink.kafka.tls]"
	case drain.CertificateHint(err) != "":
		fault, hint = "no TLS connection to the centre", drain.CertificateHint(err)
	case is(io.ErrUnexpectedEOF) && c.TLS == nil:
		fault, hint = "the centre closes the connection", "this port may require TLS or a user: --tls, --user"
	case is(io.ErrUnexpectedEOF) && c.SASL == nil:
		fault, hint = "the centre closes the connection", "it may require a user: --user"
	case is(kafka.ErrNoBroker):
		fault = "the centre can't be reached at " + strings.Join(c.Brokers, ", ")
		hint = "check the address, and whether a firewall lets this machine reach it"
	case isDial:
		fault = "a broker of the centre can't be reached at the address that the centre gives for it"
		hint = "let this machine reach that address, or correct advertised.listeners of the broker"
	default:
		return &Error{Err: err}
	}
	return &Error{fmt.Errorf("%s (%w)", fault, err), hint}
}

// ofTopic returns a problem of the topic, not of a gateway.
func ofTopic(w api.Warning, detail string) Problem {
	return Problem{Warning: w, Gateways: []Affected{{Detail: detail}}}
}

// behind is the problem that the end of the topic is not reached.
var behind = ofTopic(api.Warning{
	Code: stillReading, Severity: api.Warn, Title: "the reports are still being read",
	Hint: "Wait until they are. If this lasts, check the line to the centre.",
}, "")

// unreadable returns the problem that the topic can't be read.
func unreadable(err error) Problem {
	w := api.Warning{Code: upstreamUnreadable, Severity: api.Failing, Title: "the reports can't be read from the centre"}
	if e, ok := errors.AsType[*Error](err); ok && e.Hint != "" {
		w.Hint = strings.ToUpper(e.Hint[:1]) + e.Hint[1:] + "."
	}
	return ofTopic(w, err.Error())
}

// createTime returns the problem that the topic has the times of producers.
func (r *Reader) createTime() Problem {
	return ofTopic(api.Warning{
		Code: reportTimes, Severity: api.Info, Title: "the reports have the times of the gateways, not of their arrival",
		Hint: fmt.Sprintf("Gateways with a wrong clock may be shown as silent. Correct the topic: `kafka-configs.sh --bootstrap-server %s --alter --entity-type topics --entity-name %s --add-config message.timestamp.type=LogAppendTime`.",
			r.config.Brokers[0], r.topic),
	}, "")
}

// sampled returns the problem that some offsets of the topic were not read.
func (r *Reader) sampled(skipped int64) Problem {
	return ofTopic(api.Warning{
		Code: reportsSampled, Severity: api.Info, Title: "the topic is large, so only samples of its older reports were read",
		Hint: fmt.Sprintf("A gateway that is silent or removed may be shown with an older report, or be missing if it reported only briefly. Compact the topic: `kafka-configs.sh --bootstrap-server %s --alter --entity-type topics --entity-name %s --add-config cleanup.policy=compact`.",
			r.config.Brokers[0], r.topic),
	}, "up to "+human.Plural(skipped, "report")+" skipped")
}

// allSilent returns the problem that either all gateways are silent, or the clock here is ahead.
func allSilent(now time.Time) Problem {
	return ofTopic(api.Warning{
		Code: clockAhead, Severity: api.Warn, Title: "all gateways are silent, or the clock of this machine is wrong",
		Hint: fmt.Sprintf("The clock shows %s UTC. With --watch, it is compared with that of the centre when the next report arrives.", now.UTC().Format(time.DateTime)),
	}, "")
}
