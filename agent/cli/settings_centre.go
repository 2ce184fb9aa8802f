package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/spf13/cobra"

	"cistern/agent/config"
	"cistern/agent/config/configdata"
	"cistern/agent/config/siteconfig"
	"cistern/agent/rollout/configpush"
	"cistern/agent/uplink/sender"
	"cistern/gossip/base/human"
	"cistern/gossip/transport/sitekey"
)

// throughUpstream holds the flags for sending a config change to a site via the upstream.
type throughUpstream struct {
	set  bool
	desk deskFlags
}

func (t *throughUpstream) add(c *cobra.Command) {
	c.Flags().BoolVar(&t.set, "via-upstream", false, "for a site that you can't reach")
	t.desk.add(c)
}

// checkFlags rejects flags that have no effect in the chosen mode, since they could refer to a different site
// than the one being changed.
func (t *throughUpstream) checkFlags(c *cobra.Command) error {
	for _, name := range []string{"site", "wait"} {
		if !t.set && c.Flags().Changed(name) {
			return usageError("", "--%s needs --via-upstream", name)
		}
	}
	for _, name := range []string{"gateway", "data", "overlay"} {
		if t.set && c.Flags().Changed(name) {
			return usageError("specify the site with --site", "--%s and --via-upstream are mutually exclusive", name)
		}
	}
	return nil
}

// send sends a config change and waits until the site has started to roll it out.
func (t *throughUpstream) send(c *cobra.Command, gateway *gatewayFlags, o *siteconfig.Order) error {
	if o.Trial < configdata.MinTrial || o.Trial > configdata.MaxTrial {
		return usageError("", "--timeout is %s; the allowed range is %s to %s", o.Trial, configdata.MinTrial, human.Age(configdata.MaxTrial))
	}
	cfg, err := (&upstreamFlags{config: gateway.config}).load(t.desk.site)
	if errors.Is(err, errNoUpstream) {
		return usageError("specify a file with [uplink] and [downlink] in --config", "%w", err)
	}
	if err != nil {
		return err
	}
	upstream, err := openSender(&cfg)
	if err != nil {
		return err
	}
	defer upstream.Close()
	order, err := seal(c.Context(), &gateway.remote, &cfg, o)
	if err != nil {
		return err
	}
	if err := give(c.Context(), upstream, order, t.desk.wait > 0); err != nil {
		return err
	}
	newProgress(c).Logf("revision %d was sent upstream", o.Revision)
	if t.desk.wait <= 0 {
		return printf(c, "%s\n", whereResultIs(&cfg))
	}
	return t.awaitResponse(c, upstream, &cfg)
}

func whereResultIs(cfg *config.Config) string {
	return "`cistern fleet --site " + cfg.Gateway.Site + "` shows the result"
}

// awaitResponse waits for the site's response to the change and prints it.
func (t *throughUpstream) awaitResponse(c *cobra.Command, upstream *sender.Sender, cfg *config.Config) error {
	site := cfg.Gateway.Site
	ctx, cancel := context.WithTimeout(c.Context(), t.desk.wait)
	defer cancel()
	r, err := upstream.Receipt(ctx)
	if err != nil {
		if errors.Is(err, ctx.Err()) {
			err = fmt.Errorf("%s has not responded yet", site)
		}
		return &exitError{err, "the site fetches the change and rolls it out automatically; " + whereResultIs(cfg), exitWaiting}
	}
	if err := failureOf(&r); err != nil {
		return err
	}
	outcome, err := configpush.UpstreamOutcome(&r)
	if err != nil {
		return &exitError{err, whereResultIs(cfg), exitWaiting}
	}
	switch line := site + ": " + describeOutcome(outcome); outcome.State {
	case configdata.RollingOut:
		return printf(c, "%s\n%s\n", line, whereResultIs(cfg))
	case configdata.Committed: // a restart delayed the response
		return printf(c, "%s\n", line)
	default:
		return &exitError{errors.New(line), "", exitRejected}
	}
}

// seal loads the keys that the flags name, and returns the command that carries o to the site.
func seal(ctx context.Context, keys *remote, cfg *config.Config, o *siteconfig.Order) (*sender.Command, error) {
	by, err := keys.operator.load()
	if err != nil {
		return nil, err
	}
	if by == nil {
		return nil, usageError("specify it with --operator-key", "a change via the upstream needs an operator key")
	}
	file := cmp.Or(keys.keyFile, cfg.Site.KeyFile, os.Getenv(keyFileEnv))
	if file == "" {
		return nil, usageError("specify the key file with --key-file; it encrypts the change", "the site key is missing")
	}
	siteKey, err := sitekey.Load(file)
	if err != nil {
		return nil, usageError("", "%w", err)
	}
	return configpush.UpstreamCommand(ctx, o, cfg.Gateway.Site, by, siteKey)
}
