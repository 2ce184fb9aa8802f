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
	"cistern/bridge/drain/kafkasink"
	"cistern/bridge/drain/preflight"
	"cistern/bridge/kafka"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/human"
)

// ErrNoTopic is the cause of a failure to read if the topic does not exist.
var ErrNoTopic error = kerr.UnknownTopicOrPartition

// isTransient reports whether err is likely to clear within seconds.
func isTransient(err error) bool {
	retriable := kafka.Code(err) != "" && kerr.IsRetriable(err) && !errors.Is(err, ErrNoTopic)
	return retriable || errors.Is(err, kafka.ErrUnknownBroker)
}

// explain returns err as a *fault.Hinted, or nil for nil.
func (r *Reader) explain(err error) error { return Explain(&r.config, r.topic, err) }

// Explain wraps an error from reading a topic with the config c in a [*fault.Hinted] that adds a hint. It returns
// nil if err is nil.
func Explain(c *kafka.Config, topic string, err error) error {
	is := func(e error) bool { return errors.Is(err, e) }
	server := c.Brokers[0]
	problem := ""
	hint := ""
	user, principal := c.Principal()
	op, isDial := errors.AsType[*net.OpError](err)
	isDial = isDial && op.Op == "dial"
	switch {
	case err == nil:
		return nil
	case is(ErrNoTopic):
		problem = fmt.Sprintf("topic %q does not exist in Kafka: no gateway has reported yet", topic)
		hint = "gateways create it with their first report; if they are not allowed to, create it with `" + kafkasink.CreatePostsCommand(server, topic) + "`"
	case is(kerr.TopicAuthorizationFailed):
		problem = fmt.Sprintf("no permission to read Kafka topic %q for %s", topic, user)
		hint = c.PermissionHint(fmt.Sprintf("allow it: `kafka-acls.sh --bootstrap-server %s --add --allow-principal %s --operation Read --topic %s`", server, principal, topic))
	case is(kafka.ErrThrottled):
		return fault.WithHint(fault.Unavailable.Wrap(err),
			fmt.Sprintf("`kafka-configs.sh --bootstrap-server %s --describe --entity-type clients` lists the quotas, as does --entity-type users; this is client ID %q", server, c.ClientID))
	case is(kerr.SaslAuthenticationFailed) && c.SASL != nil && c.SASL.Mechanism == kafka.OAuthBearer:
		problem = "Kafka rejects the token"
		hint = "renew token_file, or correct scope, audience and extensions in [uplink.kafka.sasl]"
	case is(kerr.SaslAuthenticationFailed) && c.UsesIAM():
		problem = "MSK rejects the AWS credentials"
		hint = kafka.IAMAuthHint
	case is(kerr.SaslAuthenticationFailed), is(kafka.ErrAuth) && is(io.ErrUnexpectedEOF):
		problem = fmt.Sprintf("Kafka rejects %s or the password", user)
		hint = "check the user, the password file and the mechanism"
	case is(kafka.ErrTLS):
		problem = "Kafka requires TLS on this port"
		hint = "use --tls, or enabled = true in [uplink.kafka.tls]"
	case is(kafka.ErrNoTLS):
		problem = "Kafka does not use TLS on this port"
		hint = "specify its TLS port, or connect without TLS"
	case errors.As(err, new(x509.UnknownAuthorityError)):
		problem = "Kafka's certificate is signed by an unknown CA"
		hint = "specify the CA certificate with --ca-file, or as ca_file in [uplink.kafka.tls]"
	case preflight.CertificateHint(err) != "":
		problem = "no TLS connection to Kafka"
		hint = preflight.CertificateHint(err)
	case is(io.ErrUnexpectedEOF) && c.TLS == nil:
		problem = "Kafka closed the connection"
		hint = "this port may require TLS or a user: --tls, --user"
	case is(io.ErrUnexpectedEOF) && c.SASL == nil:
		problem = "Kafka closed the connection"
		hint = "it may require a user: --user"
	case is(kafka.ErrNoBroker):
		err = fault.Unavailable.Wrap(err)
		problem = "Kafka is unreachable at " + strings.Join(c.Brokers, ", ")
		hint = "check the address, and whether a firewall blocks it from this host"
	case isDial:
		err = fault.Unavailable.Wrap(err)
		problem = "a Kafka broker is unreachable at its advertised address"
		hint = "make that address reachable from this host, or fix the broker's advertised.listeners"
	default:
		return fault.WithHint(err, "") // the hints of commands are about gateways, not Kafka
	}
	return fault.WithHint(fmt.Errorf("%s (%w)", problem, err), hint)
}

// topicProblem returns a problem that concerns the topic rather than a gateway.
func topicProblem(code api.Code, format string, args ...any) Problem {
	return Problem{Warning: code.Warning(), Gateways: []Affected{{Details: []string{fmt.Sprintf(format, args...)}}}}
}

// behind returns the problem reported until the Reader reaches the end of the topic. err may be nil.
func behind(err error) Problem {
	if err == nil {
		return topicProblem(api.ReportsUnread, "They are still being read. If this persists, check the link to Kafka.")
	}
	if e, ok := errors.AsType[*fault.Hinted](err); ok && e.Hint != "" {
		err = fmt.Errorf("%w; %s", err, e.Hint)
	}
	return topicProblem(api.ReportsUnread, "Reading them has failed: %s.", err)
}

// alterCommand returns the command that changes a setting of the report topic.
func (r *Reader) alterCommand(setting string) string {
	return fmt.Sprintf("kafka-configs.sh --bootstrap-server %s --alter --entity-type topics --entity-name %s --add-config %s", r.config.Brokers[0], r.topic, setting)
}

// createTime returns the problem reported when the topic uses producer timestamps.
func (r *Reader) createTime() Problem {
	return topicProblem(api.UpstreamAdvice, "Reports lack their arrival times, so a gateway with a wrong clock may be shown as offline. Run `%s`.", r.alterCommand("message.timestamp.type=LogAppendTime"))
}

// sampled returns the problem reported when some of the topic's offsets were skipped.
func (r *Reader) sampled(skipped int64) Problem {
	return topicProblem(api.UpstreamAdvice, "The report topic is so large that this view omits up to %s, and may miss a gateway that is offline. Run `%s`.",
		human.Plural(skipped, "older report"), r.alterCommand("cleanup.policy=compact"))
}

// allUnresponsive returns the problem reported when either all gateways are unresponsive or the local clock is
// ahead.
func allUnresponsive(now time.Time) Problem {
	return topicProblem(api.ClockUnsynced, "All gateways also appear offline if this host's clock is ahead. It shows %s UTC.", now.UTC().Format(time.DateTime))
}
