package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"cistern/agent/config"
	"cistern/agent/uplink/sender"
	"cistern/bridge/downlink"
	"cistern/bridge/record"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
)

const sendHelp = `Send sends a command to a device through Kafka: an MQTT message, which the site
fetches and delivers. It prints the delivery receipts as they come.

    $ cistern send press-7/set '{"speed":3}' --site plant-7
    pending at plant-7 14:02:11 · delivered to press-7 14:02:12

The command goes to the client given by --device, or else to one that is
subscribed to exactly its topic. If there is no such client, it is rejected.

The command is queued until it expires while the site has no uplink, or while a
device with a persistent session is offline. Stopping "send" does not cancel it.
If a command must not arrive late, give it a short --expiry:

    $ cistern send door/open '' --expiry 30s --site plant-7

A PAYLOAD of - is read from stdin.

Kafka is located in the same way as for "cistern fleet". The site's directory in
--site has all that is needed. A --config file may set the site in [gateway],
and contain the gateways' [downlink] section. Otherwise the Kafka topic is
cistern.commands.SITE. You need permission to write it and to read the site's
receipts. See docs/guides/commands.md.

Exit status: 0 delivered (with --wait 0: stored by Kafka); 5 expired or
rejected; 6 no result yet, so it may still arrive; 8 unknown: the device may
have received it. With any other status nothing was sent.
`

// sendCommand holds the flags of `cistern send`.
type sendCommand struct {
	upstream upstreamFlags
	site     siteFlag
	wait     time.Duration
	command  sender.Command
	json     bool
}

func newSend() *cobra.Command {
	var s sendCommand
	c := &cobra.Command{
		Use:   "send TOPIC PAYLOAD",
		Short: "send a command to a device, through Kafka",
		Long:  sendHelp,
		Args:  arguments(2, 2, "a TOPIC and a PAYLOAD"),
		RunE:  s.run,
	}
	s.upstream.add(c)
	s.site.add(c)
	addWaitFlag(c, &s.wait)
	flags := c.Flags()
	flags.Var((*durationFlag)(&s.command.Expiry), "expiry", "the `TIME` after which it expires (default 24h)")
	flags.IntVar(&s.command.QoS, "qos", 1, "the `QOS`: 0, 1 or 2")
	flags.BoolVar(&s.command.Retain, "retain", false, "keep it for later subscribers, by default forever")
	flags.StringVar(&s.command.Device, "device", "", "the client `ID` of the device")
	globalBool(c, "json", &s.json)
	return c
}

// addWaitFlag adds the flag of commands that send something through Kafka.
func addWaitFlag(c *cobra.Command, wait *time.Duration) {
	*wait = time.Minute
	c.Flags().Var((*durationFlag)(wait), "wait", "the maximum `TIME` to wait, or 0 (default 1m)")
	c.Flags().Lookup("wait").DefValue = "0" // the help would print 1m0s
}

// durationFlag is a flag that takes the same durations as the config, such as 7d.
type durationFlag time.Duration

func (d *durationFlag) Type() string { return "duration" }

func (d *durationFlag) String() string {
	if *d == 0 {
		return "0" // the help then prints no default
	}
	return time.Duration(*d).String()
}

func (d *durationFlag) Set(text string) error {
	parsed, err := config.ParseDuration(text)
	*d = durationFlag(parsed)
	return err
}

func (s *sendCommand) run(c *cobra.Command, args []string) error {
	cmd := &s.command
	if err := s.readCommand(c, args[0], args[1]); err != nil {
		return err
	}
	site, err := s.site.one()
	if err != nil {
		return err
	}
	cfg, err := s.upstream.load(site)
	if err != nil {
		return err
	}
	if cfg.Downlink.Topic != "" && len(cfg.Downlink.Allow) > 0 && !cfg.Downlink.Allows(cmd.Topic) {
		fmt.Fprintf(c.ErrOrStderr(), "note: allow in [downlink] of this file has no filter for %s; the site decides\n", human.Printable(cmd.Topic))
	}
	producer, err := sender.Open(&cfg)
	if err != nil {
		return explainSender(err)
	}
	defer producer.Close()
	line := &receiptLine{w: c.OutOrStdout(), site: cfg.Gateway.Site, json: s.json}
	line.isTerminal = onTerminal(line.w) && !s.json
	if err := submit(c.Context(), producer, cmd, s.wait > 0); err != nil {
		return err
	}
	if s.wait <= 0 {
		return line.printSent(cmd)
	}
	ctx, cancel := context.WithTimeout(c.Context(), s.wait)
	defer cancel()
	defer line.end()
	return line.follow(ctx, producer, cmd)
}

// explainSender adds a hint to an error of sender.Open, unless it is nil.
func explainSender(err error) error {
	switch {
	case errors.Is(err, sender.ErrNoSite):
		return usageError(`specify it with --site, matching the site option under [gateway] on its gateways; "default" does not count as a name`, "%w", err)
	case errors.Is(err, sender.ErrNotKafka):
		return usageError("to reach devices through an MQTT broker, see docs/guides/bridges.md", "%w", err)
	case err != nil:
		return usageError("", "%w", err)
	}
	return nil
}

// readCommand completes and checks the command.
func (s *sendCommand) readCommand(c *cobra.Command, topic, payload string) (err error) {
	cmd := &s.command
	cmd.ID = sender.NewID()
	cmd.Topic = topic
	cmd.Payload = []byte(payload)
	switch {
	case !record.IsTopic(topic) || topic[0] == '$':
		return usageError("topics look like press-7/set, without + and #, and without $ in front", "%q is not a topic for a device", topic)
	case len(topic) > downlink.MaxTopicBytes:
		return usageError("", "the topic has %s bytes; at most %s are allowed", human.Count(len(topic)), human.Count(downlink.MaxTopicBytes))
	case c.Flags().Changed("device") && cmd.Device == "":
		return usageError("omit it to address a client that is subscribed to exactly the topic", "--device is empty")
	case cmd.QoS < 0 || cmd.QoS > 2:
		return usageError("", "--qos is %d; it must be 0, 1 or 2", cmd.QoS)
	case c.Flags().Changed("expiry") && (cmd.Expiry < time.Second || cmd.Expiry%time.Second != 0):
		return usageError("the default is 24h", "--expiry is %s; it must be whole seconds, at least 1s", cmd.Expiry)
	}
	if payload == "-" {
		if cmd.Payload, err = io.ReadAll(io.LimitReader(c.InOrStdin(), metadata.MaxBatchBytes)); err != nil {
			return err
		}
	}
	if len(cmd.Payload) > downlink.MaxCommandBytes {
		return usageError("", "the payload is too large: a command may have %s bytes", human.Count(downlink.MaxCommandBytes))
	}
	return nil
}

// submit produces a command to Kafka. If watch is set, the sender's Receipt method then returns its delivery
// receipts.
func submit(ctx context.Context, producer *sender.Sender, cmd *sender.Command, watch bool) (err error) {
	if watch {
		err = producer.Watch(ctx, cmd.ID)
	}
	if err == nil {
		err = producer.Send(ctx, cmd)
	}
	if errors.Is(err, sender.ErrUnknownOutcome) {
		return &exitError{err, "if you send it again, it may arrive twice; its id in receipts is " + cmd.ID, exitPending}
	}
	return err
}

// receiptLine prints a command's delivery receipts: on a single growing line on a terminal, and one per line
// otherwise.
type receiptLine struct {
	w                io.Writer
	site             string
	json, isTerminal bool
	steps            []string
}

// receiptSource is the part of sender.Sender that reads receipts.
type receiptSource interface {
	Receipt(ctx context.Context) (downlink.Receipt, error)
}

// follow prints the receipts until one has a final state. It returns nil if the command was delivered.
func (l *receiptLine) follow(ctx context.Context, receipts receiptSource, cmd *sender.Command) error {
	l.draw("waiting for " + l.site)
	for {
		r, err := receipts.Receipt(ctx)
		switch pending := len(l.steps) > 0; {
		case err != nil:
			return errNoResult(cmd, l.site, pending, err)
		case r.State == downlink.Pending && !pending:
			l.print(&r)
			l.draw("waiting for " + cmp.Or(cmd.Device, "the device"))
		case r.State.IsFinal():
			l.print(&r)
			return receiptError(&r)
		}
	}
}

// receiptError returns the error for a final state, or nil if the command was delivered.
func receiptError(r *downlink.Receipt) error {
	switch reason := human.Printable(r.Reason); r.State {
	case downlink.Expired:
		return &exitError{fmt.Errorf("the command has expired: %s", reason), "", exitRejected}
	case downlink.Rejected:
		return &exitError{fmt.Errorf("the command is rejected: %s", reason), "", exitRejected}
	case downlink.Unknown:
		return &exitError{fmt.Errorf("it is unknown whether the command has arrived: %s", reason), "it may have been carried out, so check that before you send it again", exitUnknown}
	}
	return nil
}

// errNoResult returns the error for a command that has no result yet. cause is the error that ended the wait.
func errNoResult(cmd *sender.Command, site string, pending bool, cause error) error {
	err := fmt.Errorf("no receipt yet: the command stays in Kafka until %s fetches it", site)
	if pending {
		err = fmt.Errorf("not delivered yet: the command is pending at %s", site)
	}
	if !errors.Is(cause, context.Canceled) && !errors.Is(cause, context.DeadlineExceeded) {
		err = fmt.Errorf("the command is in Kafka, but its receipts can't be read: %w", cause)
	}
	end := "it expires " + human.Age(cmp.Or(cmd.Expiry, downlink.DefaultExpiry)) + " after it was sent"
	if cmd.Retain && cmd.Expiry == 0 {
		end = "it is retained, and doesn't expire"
	}
	return &exitError{err, fmt.Sprintf("it may still arrive, so a second one could be carried out too; %s, and its id in receipts is %s", end, cmd.ID), exitPending}
}

// printSent prints that Kafka has the command.
func (l *receiptLine) printSent(cmd *sender.Command) error {
	if l.json {
		return json.NewEncoder(l.w).Encode(map[string]string{"id": cmd.ID, "site": l.site, "topic": cmd.Topic})
	}
	return writeLine(l.w, "in Kafka for %s, with the id %s", l.site, cmd.ID)
}

func (l *receiptLine) print(r *downlink.Receipt) {
	step := describeReceipt(r, time.Now())
	l.steps = append(l.steps, step)
	if l.json {
		_ = json.NewEncoder(l.w).Encode(r) // the exit status has the result too
	} else if !l.isTerminal {
		fmt.Fprintln(l.w, step)
	}
}

// draw overwrites the line on a terminal. next is the step being waited for, or "".
func (l *receiptLine) draw(next string) {
	if !l.isTerminal {
		return
	}
	steps := l.steps
	if next != "" {
		steps = append(slices.Clip(steps), newColors(l.w).dim(next))
	}
	fmt.Fprintf(l.w, "\r%s\x1b[K", strings.Join(steps, " · "))
}

// end ends the line on a terminal.
func (l *receiptLine) end() {
	l.draw("")
	if l.isTerminal && len(l.steps) > 0 {
		fmt.Fprintln(l.w)
	}
}

// describeReceipt returns a text like "delivered to press-7 14:02:12". The time is by the site's clock. It has
// a date if that is not today.
func describeReceipt(r *downlink.Receipt, now time.Time) string {
	step := fmt.Sprintf("%s at %s", r.State, r.Site)
	if r.Client != "" {
		verb := map[downlink.State]string{downlink.Delivered: "delivered to", downlink.Rejected: "rejected by"}[r.State]
		step = cmp.Or(verb, "sent to") + " " + r.Client
	}
	if r.User != "" {
		step += " (user " + r.User + ")"
	}
	return human.Printable(step) + " " + timeOfDay(r.Time, now)
}
