package mqttsink

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"cistern/bridge/drain/preflight"
	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/human"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
)

const (
	// checkClientSuffix is appended to the client ID for a check. Using the sink's own ID would disconnect a
	// running gateway.
	checkClientSuffix = "-check"
	// slowRate is the throughput, in records per second, below which a check warns about the broker's Receive
	// Maximum.
	slowRate = 1000
)

// Needs describes how a gateway uses the broker, beyond publishing.
type Needs struct {
	ViaProxy  bool // Config.Dial uses a proxy
	LiveFirst bool // the drain uses drain.OrderLiveFirst
	RandomID  bool // Config.ClientID is only a stand-in for the gateway's default ID, so it can't be allowlisted on the broker
}

// Check connects to the broker with a clean session and a separate client ID, so Run does not have to be
// running. It publishes nothing. If ctx is canceled, it returns promptly with the findings so far.
func (s *Sink) Check(ctx context.Context, needs Needs) preflight.Report {
	trace := &preflight.Trace{Section: "uplink.mqtt", ViaProxy: needs.ViaProxy}
	own := s.withClientID(s.cfg.ClientID + checkClientSuffix)
	own.cfg.Dial = trace.Dial(s.cfg.Dial)
	own.cfg.TLS = trace.TLS(s.cfg.TLS)
	c, err := own.dial(ctx)
	var roundTrip time.Duration
	if err == nil {
		defer c.net.Close()
		defer context.AfterFunc(ctx, func() { c.net.Close() })()
		began := time.Now()
		_, err = c.exchange(packet.AppendPingreq(nil), packet.TypePingresp)
		roundTrip = time.Since(began)
	}
	if err != nil {
		step, fix := own.explainConnect(err, needs, trace.HasTLS())
		failure := trace.Failure(err, step, fix)
		return preflight.Report{Findings: append(trace.Passed(failure), *failure), Guarantee: preflight.Unreachable}
	}
	user := fmt.Sprintf("client %q", own.cfg.ClientID)
	if s.cfg.User != "" {
		user = fmt.Sprintf("user %q as %s", s.cfg.User, user)
	}
	r := preflight.Report{Guarantee: "at-least-once, if the broker allows the topics. Records that arrive twice have the same cistern.id."}
	r.Findings = append(trace.Passed(nil), preflight.Finding{Subject: preflight.Authentication, Text: "accepts " + user}, preflight.RoundTrip(roundTrip))
	r.Findings = append(r.Findings, c.checkLimits(roundTrip)...)
	topics := strconv.Quote(s.cfg.Prefix + "#")
	r.Findings = append(r.Findings, preflight.Finding{Result: preflight.Unknown, Subject: "permissions",
		Text: fmt.Sprintf("whether the broker allows publishing to %s: MQTT shows that only for a message, and the check sends none", topics)})
	if c.version == packet.V311 {
		r.Guarantee = "at-least-once, but only if the broker allows the topics: with MQTT 3.1.1, records that it denies are lost without notice. Duplicates are not marked."
	}
	if needs.LiveFirst {
		r.Guarantee += " " + preflight.LiveFirst
	}
	_, _ = c.net.Write((&packet.Disconnect{}).AppendTo(nil, c.version)) // only to keep the broker's log clean
	return r
}

// explainConnect returns the connection setup step at which err occurred, and a fix if one is known. hasTLS
// is true if the TLS handshake succeeded.
func (s *Sink) explainConnect(err error, needs Needs, hasTLS bool) (step, fix string) {
	ids := fmt.Sprintf("If the broker allows only certain client ids, add %q: the check has its own, so that it does not disconnect the gateway", s.cfg.ClientID)
	if needs.RandomID {
		ids = fmt.Sprintf("If the broker allows only certain client ids, set client_id in [uplink.mqtt], and allow it with and without the suffix %q", checkClientSuffix)
	}
	rejected, ok := errors.AsType[*rejection](err)
	switch {
	case ok && rejected.Reason == packet.BadUserNameOrPassword:
		return preflight.Authentication, reasonCodes[rejected.Reason].connectFix
	case ok && reasonCodes[rejected.Reason].class != temporary:
		return preflight.Authentication, "check the credentials in [uplink.mqtt]. " + ids
	case retry.HungUp(err) && hasTLS: // as AWS IoT does if its policy denies the connection
		return preflight.Authentication, "check the client certificate, the credentials in [uplink.mqtt], and that the broker's policy allows them to connect. " + ids
	case retry.HungUp(err):
		return preflight.Connection, "check the scheme and the port of url in [uplink.mqtt], and the client certificate. " + ids
	}
	return preflight.Connection, ""
}

// exchange sends a packet on a connection whose reader has not started, and returns the body of the next
// packet of the wanted type.
func (c *conn) exchange(request []byte, want packet.Type) ([]byte, error) {
	c.net.SetReadDeadline(time.Now().Add(c.sink.timing.connect))
	if _, err := c.net.Write(request); err != nil {
		return nil, err
	}
	for {
		h, body, err := c.in.Next()
		if err != nil || h.Type == want {
			return body, err
		}
		if h.Type == packet.TypeDisconnect {
			return nil, withHint(client.DisconnectError(c.version, body))
		}
	}
}

// checkLimits checks the limits that the broker announced in CONNACK.
func (c *conn) checkLimits(roundTrip time.Duration) []preflight.Finding {
	if c.version == packet.V311 {
		return []preflight.Finding{{Result: preflight.Warning, Subject: "protocol", Text: reasonV311 + " or announce its limits", Fix: "use a broker with MQTT 5"}}
	}
	protocol := preflight.Finding{Subject: "protocol", Text: fmt.Sprintf("MQTT 5, QoS %d", c.qos)}
	window := preflight.Finding{Subject: "limits", Text: human.Plural(c.maxInflight, "message") + " in flight"}
	if rate := float64(c.maxInflight) / roundTrip.Seconds(); rate < slowRate {
		window.Result = preflight.Warning
		window.Fix = "raise window in [uplink.mqtt]"
		window.Text += fmt.Sprintf(", which is at most %.0f records/s at this round trip", rate)
		if c.maxInflight == c.maxReceive {
			window.Fix = "raise the broker's Receive Maximum, which is max_inflight_messages in mosquitto.conf"
		}
	}
	findings := []preflight.Finding{protocol, window}
	if c.maxSize < metadata.MaxBatchBytes {
		findings = append(findings, preflight.Finding{Result: preflight.Warning, Subject: "limits", Fix: reasonCodes[packet.PacketTooLarge].fix,
			Text: fmt.Sprintf("packets of up to %s bytes; a larger record goes to the dead-letter queue", human.Count(c.maxSize))})
	}
	return findings
}
