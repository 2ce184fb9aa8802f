package cli

import (
	"errors"
	"fmt"
	"strings"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"cistern/agent/api"
	"cistern/agent/check"
	"cistern/agent/config"
	"cistern/bridge/drain/preflight"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/human"
)

// checkUpstream tests the upstream in conf, if there is one, and prints the result. conf must come from
// gatewayFlags.load: with root privileges, a malicious site config could have any file sent to a server as a
// password.
func checkUpstream(c *cobra.Command, conf config.Config) error {
	if conf.Uplink.Upstream() == config.UpstreamNone {
		return nil
	}
	fmt.Fprintf(c.OutOrStdout(), "\nTrying the upstream %s\n", strings.Join(conf.Uplink.Addresses(), ", "))
	report, err := check.Upstream(c.Context(), conf)
	if err = errors.Join(err, c.Context().Err()); err != nil {
		return err
	}
	return printUpstream(c, &report)
}

// checkRunning has a running gateway test its upstream, and prints the result. d is its status.
func checkRunning(c *cobra.Command, client *api.Client, d *api.Document) error {
	name := human.Printable(d.Gateway.Name)
	writeLine(c.OutOrStdout(), "Not checked: the config and the records of %s, which is running.", name)
	writeLine(c.OutOrStdout(), "Trying the upstream %s from %s", human.Printable(strings.Join(d.Uplink.Brokers, ", ")), name)
	report, err := api.CheckUpstream.Send(c.Context(), client, struct{}{})
	if errors.Is(err, fault.NotFound) { // it has an older version
		return withHint(err, "run `sudo cistern check` on the gateway")
	}
	if err != nil {
		return err
	}
	return printUpstream(c, &report)
}

// printUpstream prints a report, and returns an error if a step has failed.
func printUpstream(c *cobra.Command, report *preflight.Report) error {
	out := c.OutOrStdout()
	var b strings.Builder
	showUpstream(&b, newColors(out), report)
	if _, err := fmt.Fprint(out, b.String()); err != nil {
		return err
	}
	if preflight.Worst(report.Findings) == preflight.Failed {
		return &exitError{errors.New("the check of the upstream has failed"), "the gateway can still start and store records", exitUpstream}
	}
	return nil
}

// showUpstream prints a line for each finding, and then the guarantee.
func showUpstream(b *strings.Builder, p colors, r *preflight.Report) {
	const resultWidth, maxSubjectWidth = len("warning  "), 22
	subjectWidth := 0
	for _, f := range r.Findings {
		subjectWidth = min(max(subjectWidth, utf8.RuneCountInString(f.Subject)), maxSubjectWidth)
	}
	indent := resultWidth + subjectWidth + 2
	newLine := "\n" + strings.Repeat(" ", indent)
	wrapped := func(text string) string {
		return strings.Join(wrap(human.Printable(text), screenWidth-indent), newLine)
	}
	paint := [...]func(string) string{preflight.OK: p.green, preflight.Unknown: p.dim, preflight.Warning: p.yellow, preflight.Failed: p.red}
	for _, f := range r.Findings {
		subject := fmt.Sprintf("%-*s  ", subjectWidth, f.Subject)
		if utf8.RuneCountInString(f.Subject) > subjectWidth {
			subject = f.Subject + newLine
		}
		result := paint[f.Result](fmt.Sprintf("%-*s", resultWidth, f.Result))
		if f.IsNote {
			result = fmt.Sprintf("%-*s", resultWidth, "note")
		}
		b.WriteString(result + subject + wrapped(f.Text))
		if f.Fix != "" {
			b.WriteString(newLine + wrapped("fix: "+f.Fix))
		}
		b.WriteByte('\n')
	}
	b.WriteByte('\n')
	for _, line := range wrap("Guarantee: "+human.Printable(r.Guarantee), screenWidth) {
		fmt.Fprintln(b, p.bold(line))
	}
}
