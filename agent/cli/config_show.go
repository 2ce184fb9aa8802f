package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/config/configdata"
	"cistern/agent/rollout/configpush"
	"cistern/gossip/base/human"
	"cistern/segstore"
)

const configShowHelp = `Show prints the effective config of a gateway, with the origin of each value: a
line in its local config, the site config, or the default. It queries the
gateway if it is running, and otherwise reads its files.

    $ cistern config show
    # revision 3 of the site config

    [uplink]
    bytes_per_second = "64KiB"              # site config

    [uplink.kafka]
    brokers = ["kafka:9092"]                # cistern.toml:9, from "${BROKERS}"

Defaults are printed as comments: those that depend on other options, and with
--all every one. --site-only prints only the site config.
`

func newConfigShow() *cobra.Command {
	var gateway gatewayFlags
	var all, siteOnly bool
	var node string
	c := withJSON(&cobra.Command{
		Use:   "show",
		Short: "print the effective config, with the origin of each value",
		Long:  configShowHelp,
		Args:  arguments(0, 0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			shown, err := readShownConfig(c.Context(), &gateway, node)
			if err != nil {
				return gateway.explainService(err)
			}
			if siteOnly {
				return printResult(c, shown, showSiteConfig)
			}
			shown.Options = slices.DeleteFunc(shown.layers.Options(all), func(o config.Option) bool { return o.Value == nil })
			return printResult(c, shown, func(b *strings.Builder, _ colors, s *shownConfig) {
				if keys := s.layers.NeedsRestart; len(keys) > 0 {
					fmt.Fprintf(b, "# Not in effect until the gateway restarts: %s\n", human.Printable(strings.Join(keys, ", ")))
				}
				s.writeHeader(b)
				b.WriteString(config.Format(s.layers.Options(all), formatOrigin, config.Option.IsDefault))
			})
		},
	})
	gateway.addClientFlags(c)
	globalString(c, "node", &node)
	c.Flags().BoolVar(&all, "all", false, "also print the defaults")
	c.Flags().BoolVar(&siteOnly, "site-only", false, "print only the site config")
	return c
}

// shownConfig is the output of config show.
type shownConfig struct {
	*configdata.Site                 // nil if the gateway is not running
	Options          []config.Option `json:"options,omitempty"`

	layers config.Layers
}

func readShownConfig(ctx context.Context, gateway *gatewayFlags, node string) (*shownConfig, error) {
	client, err := gateway.client()
	if err != nil {
		return nil, err
	}
	layers, err := configpush.Layers(ctx, client.ForGateway(node))
	if errors.Is(err, api.ErrNotRunning) && node == "" && gateway.config+gateway.data != "" {
		c, err := gateway.loadEffective()
		if err != nil {
			return nil, err
		}
		return &shownConfig{layers: c.Layers()}, segstore.CheckFormat(c.Gateway.Data)
	}
	if err != nil {
		return nil, err
	}
	site, _ := api.GetSiteConfig.Send(ctx, client) // a gateway that waits for its site has none
	return &shownConfig{Site: cmp.Or(site, new(configdata.Site)), layers: layers}, nil
}

func formatOrigin(o config.Option) string {
	if o.Written != nil {
		return human.Printable(o.Origin) + ", from " + config.FormatValue(o.Written)
	}
	return human.Printable(o.Origin)
}

// writeHeader writes the revision of the site config, and the gateways that don't run it, as comments.
func (s *shownConfig) writeHeader(b *strings.Builder) {
	defer b.WriteByte('\n')
	var revision int64
	switch {
	case s.Site == nil:
		b.WriteString("# The gateway is not running. It would start with this config.\n")
		return
	case s.Inherited != nil:
		b.WriteString("# The site config is from before this gateway's site. The other gateways lack it.\n")
	case s.Committed == nil:
		b.WriteString("# There is no site config yet. `cistern config set` and `edit` create one.\n")
	default:
		revision = s.Committed.Revision
		fmt.Fprintf(b, "# revision %d of the site config\n", revision)
	}
	for _, name := range slices.Sorted(maps.Keys(s.Reports)) {
		if r := s.Reports[name]; r.Revision != revision || r.Phase != configdata.Running {
			fmt.Fprintf(b, "# %s %s\n", human.Printable(name), configpush.DescribeReport(r))
		}
	}
}

func showSiteConfig(b *strings.Builder, _ colors, s *shownConfig) {
	s.writeHeader(b)
	text := s.layers.Site
	if s.Site != nil && s.Committed != nil { // also during a rollout
		text = s.Committed.Text
	}
	for line := range strings.Lines(text) {
		b.WriteString(human.Printable(strings.TrimSuffix(line, "\n")) + "\n")
	}
}

// describeOutcome describes the state of a change that was sent via the upstream.
func describeOutcome(o configdata.Outcome) string {
	text := fmt.Sprintf("revision %d is %s", o.Revision, human.Printable(o.State))
	if o.Label != "" {
		text += " (" + human.Printable(o.Label) + ")"
	}
	if o.Reason != "" {
		text += ": " + human.Printable(human.OneLine(o.Reason))
	}
	return text
}
