package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"cistern/agent/centre"
	"cistern/agent/config"
	"cistern/agent/fleet"
	"cistern/agent/login"
	"cistern/agent/page"
	"cistern/agent/status"
	"cistern/bridge/admission"
	"cistern/bridge/kafka"
	"cistern/gossip/human"
	"cistern/gossip/metadata"
	"cistern/gossip/retry"
)

const fleetHelp = `Fleet shows all gateways of all sites. It reads their reports from the topic
cistern.status of the central Kafka cluster, and needs no other right than to
read this topic.

    $ cistern fleet --brokers kafka.example.com:9092
    $ cistern fleet --config fleet.toml --watch

The first line answers whether all messages are safe and on their way to the
centre. Problems follow, each with its cure, and then the gateways, the worst
first. --wide adds more columns.

--config names a file with the section [uplink.kafka], as gateways have it.
It may have [uplink.proxy] too, for a proxy with a login.
Without --brokers and --config, the configuration of this machine's gateway is
used.

--watch repeats the output until Ctrl-C or q. --json prints everything for
scripts, with --watch one line each time:

    $ cistern fleet --json | jq -e .summary.well

--serve shows the same as a web page:

    $ cistern fleet --config fleet.toml --serve localhost:8080

Other machines can reach the page only with a login. This needs a certificate
and a file with users:

    $ cistern user add anna --file users
    $ cistern fleet --config fleet.toml --serve 0.0.0.0:8443 --cert-file fleet.pem --cert-key fleet.key --users-file users
`

// fleetCommand holds the flags of `cistern fleet`.
type fleetCommand struct {
	config, user, passwordFile, caFile, proxy string
	brokers                                   []string
	tls                                       bool

	topic, site       string
	json, wide, watch bool

	serve string      // address of the web page
	hosts []string    // further names of serve
	login login.Files // for the web page
}

func newFleet() *cobra.Command {
	var f fleetCommand
	c := &cobra.Command{
		Use:   "fleet",
		Short: "show all gateways of all sites, from the centre",
		Long:  fleetHelp,
		Args:  arguments(0, 0, "no arguments"),
		RunE:  func(c *cobra.Command, _ []string) error { return f.run(c) },
	}
	flags := c.Flags()
	flags.StringSliceVar(&f.brokers, "brokers", nil, "the `ADDRESSES` of the cluster: HOST:PORT,...")
	flags.BoolVar(&f.tls, "tls", false, "connect with TLS")
	flags.StringVar(&f.caFile, "ca-file", "", "the `FILE` with the cluster's authority, for TLS")
	flags.StringVar(&f.user, "user", "", "the `NAME` of a user there (SCRAM-SHA-512)")
	flags.StringVar(&f.passwordFile, "password-file", "", "the `FILE` with the user's password")
	flags.StringVar(&f.proxy, "proxy", "", "the `URL` of a proxy: http://... or socks5://...")
	flags.StringVar(&f.config, "config", "", "a `FILE` with [uplink.kafka], for all settings")
	flags.StringVar(&f.topic, "topic", metadata.StatusStream, "the `NAME` of the topic")
	flags.StringVar(&f.site, "site", "", "show only the site with this `NAME`")
	flags.BoolVar(&f.watch, "watch", false, "repeat the output")
	flags.BoolVar(&f.json, "json", false, "print everything as JSON")
	wideFlag(c, &f.wide)
	flags.StringVar(&f.serve, "serve", "", "serve the web page at this `ADDRESS`")
	flags.StringSliceVar(&f.hosts, "hosts", nil, "the page's `NAMES` besides localhost, as for a proxy")
	flags.StringVar(&f.login.CertFile, "cert-file", "", "the `FILE` with the page's certificate")
	flags.StringVar(&f.login.KeyFile, "cert-key", "", "the `FILE` with the certificate's key")
	flags.StringVar(&f.login.PasswordFile, "users-file", "", "the `FILE` with the page's users")
	return c
}

func (f *fleetCommand) run(c *cobra.Command) error {
	client, err := f.client()
	if err != nil {
		return err
	}
	r := fleet.NewReader(client, f.topic, f.site)
	defer r.Close()
	if err := r.Load(c.Context()); err != nil && !f.waits(err) {
		return fleetError(err)
	}
	if f.serve != "" {
		return f.servePage(c, r)
	}
	if f.watch {
		return f.repeat(c, r)
	}
	v, err := r.View(c.Context())
	if err != nil {
		return err
	}
	if f.site != "" && len(v.Gateways) == 0 {
		return withHint(fmt.Errorf("no gateway of a site %q has reported", f.site), "`cistern fleet` without --site shows the names of all sites")
	}
	return f.show(c.OutOrStdout(), &v, false)
}

// waits reports whether the command goes on in spite of err: it can wait for the first report.
func (f *fleetCommand) waits(err error) bool {
	return (f.watch || f.serve != "") && errors.Is(err, fleet.ErrNoTopic)
}

// fleetError adds the cure to an error of a Reader.
func fleetError(err error) error {
	if e, ok := errors.AsType[*fleet.Error](err); ok {
		return withHint(err, e.Cure)
	}
	return err
}

// client returns the settings of the connections to the centre.
func (f *fleetCommand) client() (kafka.Config, error) {
	u, err := f.uplink()
	if err != nil {
		return kafka.Config{}, err
	}
	if f.proxy != "" {
		u.Proxy = config.Proxy{URL: f.proxy}
	}
	client, err := centre.KafkaClient(&u, "fleet")
	if err != nil {
		return client, usageError("", "%w", err)
	}
	return client, nil
}

func (f *fleetCommand) uplink() (config.Uplink, error) {
	if len(f.brokers) == 0 && (f.tls || f.caFile+f.user+f.passwordFile != "") {
		return config.Uplink{}, usageError("name --brokers, too, or write these settings into [uplink.kafka] of the file", "--tls, --ca-file, --user and --password-file need --brokers")
	}
	if len(f.brokers) == 0 {
		return f.kafkaFromFile()
	}
	if f.config != "" {
		return config.Uplink{}, usageError("write brokers into [uplink.kafka] of the file, or use only flags", "--brokers and --config exclude each other")
	}
	u := config.Default().Uplink
	k := &u.Kafka
	for _, b := range f.brokers {
		if _, _, err := net.SplitHostPort(b); err != nil {
			return u, usageError("addresses look like kafka.example.com:9092", "--brokers has %q, which is not an address", b)
		}
	}
	k.Brokers = f.brokers
	k.TLS.Enabled, k.TLS.CAFile = f.tls || f.caFile != "", f.caFile
	if (f.user == "") != (f.passwordFile == "") {
		return u, usageError("a login needs both", "one of --user and --password-file is missing")
	}
	if f.user != "" {
		k.SASL = config.SASL{Mechanism: kafka.ScramSHA512, User: f.user, PasswordFile: f.passwordFile}
	}
	return u, nil
}

// kafkaFromFile reads the file in --config, or else the configuration of this machine's gateway.
func (f *fleetCommand) kafkaFromFile() (config.Uplink, error) {
	files := []string{f.config}
	if f.config == "" {
		files = []string{config.MainFile, packagedConfig}
	}
	for _, file := range files {
		u, err := config.LoadKafka(file)
		if err == nil || f.config != "" || !errors.Is(err, config.ErrNoFile) {
			return u, err
		}
	}
	return config.Uplink{}, usageError("name it with --brokers HOST:PORT, or with --config FILE", "the address of the central Kafka cluster is missing")
}

// pipeInterval is the interval of --watch if the output is no terminal.
const pipeInterval = 10 * time.Second

// repeat prints the view again and again, until ctx ends or the user presses q.
func (f *fleetCommand) repeat(c *cobra.Command, r *fleet.Reader) error {
	var follower sync.WaitGroup
	defer follower.Wait()
	ctx, cancel := context.WithCancel(c.Context())
	defer cancel()
	follower.Go(func() { r.Follow(ctx) })

	out, interval := c.OutOrStdout(), pipeInterval
	screen := onTerminal(out) && !f.json
	if screen {
		interval = watchInterval
		defer quitOnKey(c.InOrStdin(), cancel)()
	}
	for {
		v, err := r.View(ctx)
		if err == nil {
			err = f.show(out, &v, screen)
		}
		if err != nil {
			return err
		}
		if retry.Sleep(ctx, interval) != nil {
			return nil
		}
	}
}

// quitOnKey calls quit when the user presses q. It returns a function that restores the terminal.
func quitOnKey(in io.Reader, quit func()) (restore func()) {
	f, isFile := in.(*os.File)
	if !isFile {
		return func() {}
	}
	restore, err := readKeys(f)
	if err != nil { // not a terminal
		return func() {}
	}
	go func() {
		for key := make([]byte, 1); ; {
			if n, err := f.Read(key); err != nil || n == 1 && key[0] == 'q' {
				quit()
				return
			}
		}
	}()
	return restore
}

// show prints the view. With screen, it overwrites the terminal.
func (f *fleetCommand) show(w io.Writer, v *fleet.View, screen bool) error {
	switch {
	case f.json && f.watch:
		return json.NewEncoder(w).Encode(v)
	case f.json:
		return writeJSON(w, v)
	case f.watch && !screen: // one line each time
		_, err := fmt.Fprintf(w, "%s  %s\n", v.Time.Local().Format(time.TimeOnly), v.Summary.Text)
		return err
	}
	var b strings.Builder
	showFleet(&b, newColors(w), v, f.wide)
	if screen {
		height, width := screenSize(w.(*os.File))
		return redraw(w, firstLines(b.String(), height, width))
	}
	_, err := io.WriteString(w, b.String())
	return err
}

// headerTimeout is the time limit for the header of a browser's request.
const headerTimeout = 10 * time.Second

// withMetrics adds /metrics to the page.
func withMetrics(r *fleet.Reader, page http.Handler) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("/", page)
	mux.HandleFunc("GET /metrics", func(w http.ResponseWriter, request *http.Request) {
		v, err := r.View(request.Context())
		if err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
		w.Header().Set("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
		v.WriteMetrics(w)
	})
	return mux
}

// servePage serves the web page until Ctrl-C.
func (f *fleetCommand) servePage(c *cobra.Command, r *fleet.Reader) error {
	l, err := net.Listen("tcp", f.serve)
	if err != nil {
		return err
	}
	defer l.Close()
	server := http.Server{Handler: withMetrics(r, page.Handler(r)), ReadHeaderTimeout: headerTimeout}
	url := "http://" + l.Addr().String()
	switch isLocal := l.Addr().(*net.TCPAddr).IP.IsLoopback(); {
	case f.login != login.Files{}:
		guard, err := login.Open(f.login)
		if err != nil {
			return usageError("the page needs --cert-file, --cert-key and --users-file", "%w", err)
		}
		l, url = guard.Protect(&server, l), "https://"+l.Addr().String()
	case !isLocal:
		return usageError("name --cert-file, --cert-key and --users-file, or serve the page at localhost:8080", "other machines can reach %s, so the page needs a login there", f.serve)
	default:
		log := slog.New(slog.NewTextHandler(c.ErrOrStderr(), nil))
		server.Handler = admission.Hosts{Address: l.Addr().String(), Names: f.hosts}.Protect(server.Handler, "--hosts", log)
	}
	ctx, cancel := context.WithCancel(c.Context())
	defer cancel()
	context.AfterFunc(ctx, func() { server.Close() })
	go r.Follow(ctx)
	fmt.Fprintf(c.OutOrStdout(), "Open %s in a browser. Ctrl-C ends this program.\n", url)
	if err := server.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// showFleet prints a view for people.
func showFleet(b *strings.Builder, p colors, v *fleet.View, wide bool) {
	showSummary(b, p, v.Summary)
	for i := range v.Problems {
		showWarning(b, p, &v.Problems[i].Warning, affected(v, &v.Problems[i])...)
	}
	if len(v.Gateways) == 0 {
		return
	}
	b.WriteByte('\n')
	showGateways(b, v, wide)
	b.WriteByte('\n')
	var rates status.Rates
	for i := range v.Sites {
		rates.Add(v.Sites[i].Rates)
	}
	var t pairs
	t.add("gateways", stateCounts(v))
	t.add("received", rateText(rates.Received)+" messages/s")
	t.add("drained", fmt.Sprintf("%s records/s, %s/s", rateText(rates.Drained), human.Bytes(int64(rates.DrainedBytes))))
	t.add("versions", versionCounts(v))
	t.write(b, p)
	if v.ReportedBy != "" {
		b.WriteByte('\n')
		writeLine(b, "Reported by %s.", v.ReportedBy)
	}
}

// affectedMax is the number of gateways that are listed with a problem.
const affectedMax = 4

// affected returns a line for each gateway with a problem. The first one begins with the problem's code.
func affected(v *fleet.View, p *fleet.Problem) []string {
	lines := []string{string(p.Code)}
	for i, a := range p.Gateways {
		if i == affectedMax && len(p.Gateways) > affectedMax+1 {
			return append(lines, "and "+human.Plural(len(p.Gateways)-i, "more gateway"))
		}
		line := "for " + human.Age(max(0, v.Time.Sub(a.Since)))
		if a.Name != "" {
			line = a.Site + "/" + a.Name + " " + line
		}
		if a.Detail != "" {
			line += ": " + a.Detail
		}
		if i == 0 {
			lines[0] += " " + line
		} else {
			lines = append(lines, line)
		}
	}
	return lines
}

// fleetColumn is a column in the table of gateways.
type fleetColumn struct {
	name   string
	isWide bool // only with --wide
	isText bool
	isSum  bool // sites have it, too
	isNow  bool // only of a gateway that is alive
	cell   func(g *fleet.Gateway, r *status.Report) string
}

var fleetColumns = []fleetColumn{
	{"STATE", false, true, false, false, func(g *fleet.Gateway, _ *status.Report) string { return g.Condition }},
	{"SEEN", true, false, false, false, func(g *fleet.Gateway, _ *status.Report) string { return human.Seconds(g.SeenSeconds) }},
	{"BACKLOG", false, false, true, false, backlogText},
	{"SIZE", true, false, true, false, func(_ *fleet.Gateway, r *status.Report) string { return human.Bytes(r.Backlog.Bytes) }},
	{"OLDEST", false, false, true, false, func(_ *fleet.Gateway, r *status.Report) string { return human.Seconds(r.Backlog.OldestSeconds) }},
	{"TIME LEFT", false, false, true, false, func(g *fleet.Gateway, _ *status.Report) string { return human.Seconds(g.EmptySeconds) }},
	{"RECEIVED/S", true, false, true, true, func(_ *fleet.Gateway, r *status.Report) string { return rateText(r.Rates.Received) }},
	{"DRAINED/S", true, false, true, true, func(_ *fleet.Gateway, r *status.Report) string { return rateText(r.Rates.Drained) }},
	{"BYTES/S", true, false, true, true, func(_ *fleet.Gateway, r *status.Report) string { return human.Bytes(int64(r.Rates.DrainedBytes)) }},
	{"UPLINK", false, true, false, true, func(_ *fleet.Gateway, r *status.Report) string { return printable(r.Uplink) }},
	{"DEVICES", true, false, false, true, func(_ *fleet.Gateway, r *status.Report) string { return human.Count(r.Devices) }},
	{"FREE", true, false, false, false, func(_ *fleet.Gateway, r *status.Report) string { return human.Bytes(r.FreeBytes) }},
	{"CARD", true, false, false, false, func(_ *fleet.Gateway, r *status.Report) string { return numberText(r.CardLifeUsed, "%") }},
	{"TEMP", true, false, false, false, func(_ *fleet.Gateway, r *status.Report) string { return numberText(r.Celsius, "°C") }},
	{"VERSION", false, true, false, false, func(_ *fleet.Gateway, r *status.Report) string { return shortVersion(r.Software) }},
}

// backlogText returns the number of records that are not at the centre. It is "-" if it is not known: a gateway that reports no
// more had none in its last report.
func backlogText(g *fleet.Gateway, r *status.Report) string {
	if r.Backlog.Records == 0 && g.EmptySeconds < 0 {
		return "-"
	}
	return human.Count(r.Backlog.Records)
}

// showGateways prints a table of the gateways, the worst first. A site with several gateways has a line with
// its sums above them.
func showGateways(b *strings.Builder, v *fleet.View, wide bool) {
	columns := slices.DeleteFunc(slices.Clone(fleetColumns), func(c fleetColumn) bool { return c.isWide && !wide })
	t := table{wide: true}
	header := []string{"GATEWAY"}
	for _, c := range columns {
		if c.isText {
			t.left = append(t.left, len(header))
		}
		header = append(header, c.name)
	}
	t.row(header...)
	for _, group := range worstFirst(v) {
		indent := group[0].Site + "/"
		if len(group) > 1 {
			i := slices.IndexFunc(v.Sites, func(s fleet.Site) bool { return s.Name == group[0].Site })
			t.row(siteRow(&v.Sites[i], columns)...)
			indent = "  "
		}
		for i := range group {
			t.row(gatewayRow(&group[i], indent, columns)...)
		}
	}
	t.write(b)
}

func gatewayRow(g *fleet.Gateway, indent string, columns []fleetColumn) []string {
	row := []string{printable(indent + g.Name)}
	for _, c := range columns {
		switch {
		case g.Report != nil && (g.State == fleet.Alive || !c.isNow):
			row = append(row, orDash(c.cell(g, g.Report)))
		case c.name == "STATE":
			row = append(row, g.Condition)
		default:
			row = append(row, "-")
		}
	}
	return row
}

// siteRow returns the line of a site.
func siteRow(s *fleet.Site, columns []fleetColumn) []string {
	sum := fleet.Gateway{EmptySeconds: s.EmptySeconds, Report: &status.Report{Backlog: s.Backlog, Rates: s.Rates}}
	row := []string{printable(s.Name)}
	for _, c := range columns {
		cell := ""
		if c.isSum {
			cell = c.cell(&sum, sum.Report)
		}
		row = append(row, cell)
	}
	return row
}

// worstFirst returns the gateways of each site. Sites with the worst gateways come first, as on the web page.
func worstFirst(v *fleet.View) (groups [][]fleet.Gateway) {
	for _, g := range v.Gateways {
		if last := len(groups) - 1; last >= 0 && groups[last][0].Site == g.Site {
			groups[last] = append(groups[last], g)
		} else {
			groups = append(groups, []fleet.Gateway{g})
		}
	}
	for _, group := range groups {
		slices.SortStableFunc(group, func(a, b fleet.Gateway) int { return cmp.Compare(a.Rank, b.Rank) })
	}
	slices.SortStableFunc(groups, func(a, b []fleet.Gateway) int { return cmp.Compare(a[0].Rank, b[0].Rank) })
	return groups
}

func numberText(n *float64, unit string) string {
	if n == nil {
		return ""
	}
	return fmt.Sprintf("%.0f%s", *n, unit)
}

// shortVersion returns a version without its commit: 0.9.0+12 for "0.9.0+12.g2ad84d3 (2ad84d37d1c0)".
func shortVersion(version string) string {
	version, _, _ = strings.Cut(version, " ")
	version, _, _ = strings.Cut(version, ".g")
	version, _, _ = strings.Cut(version, "-") // gateways before 0.9.0 report git describe
	return printable(version)
}

// stateCounts returns the number of gateways and sites, and of the gateways in each state.
func stateCounts(v *fleet.View) string {
	counts := map[string]int{}
	for i := range v.Gateways {
		counts[v.Gateways[i].State]++
	}
	text := fmt.Sprintf("%s at %s", human.Count(len(v.Gateways)), human.Plural(len(v.Sites), "site"))
	separator := ": "
	for _, state := range []string{fleet.Dead, fleet.Silent, fleet.Left, fleet.Alive} {
		if counts[state] > 0 {
			text += fmt.Sprintf("%s%s %s", separator, human.Count(counts[state]), state)
			separator = ", "
		}
	}
	return text
}

// versionCounts returns the number of gateways with each version, the most frequent first.
func versionCounts(v *fleet.View) string {
	counts := map[string]int{}
	for i := range v.Gateways {
		if r := v.Gateways[i].Report; r != nil {
			counts[printable(r.Software)]++
		}
	}
	versions := slices.SortedFunc(maps.Keys(counts), func(a, b string) int {
		return cmp.Or(cmp.Compare(counts[b], counts[a]), cmp.Compare(b, a))
	})
	if len(versions) == 1 {
		return versions[0]
	}
	var all []string
	for _, name := range versions {
		all = append(all, fmt.Sprintf("%s with %s", human.Count(counts[name]), name))
	}
	return strings.Join(all, ", ")
}

// escapes matches the control sequences for colours.
var escapes = regexp.MustCompile("\x1b\\[[0-9;]*m")

// firstLines returns as many lines of text as fit on a terminal of this size. A size of 0 is unknown.
func firstLines(text string, height, width int) string {
	lines := strings.SplitAfter(text, "\n")
	rows := 2 // for the cursor, and the last line
	for i, line := range lines {
		rows += max(0, utf8.RuneCountInString(escapes.ReplaceAllString(line, ""))-2)/max(1, width) + 1
		if left := len(lines) - i; height > 0 && width > 0 && rows > height && left > 2 {
			return strings.Join(lines[:i], "") + fmt.Sprintf("and %s: make the window larger, or choose a site with --site\n", human.Plural(left-1, "more line"))
		}
	}
	return text
}
