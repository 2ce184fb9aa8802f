package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"regexp"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"cistern/agent/admin/basicauth"
	"cistern/agent/admin/sitedir"
	"cistern/agent/admin/webui"
	"cistern/agent/api"
	"cistern/agent/fleet"
	"cistern/bridge/kafka"
	"cistern/bridge/netutil/admission"
	"cistern/gossip/base/human"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
)

const fleetHelp = `Fleet shows all gateways of all sites. It reads their reports from the topic
cistern.status in Kafka, and only needs permission to read that topic.

    $ cistern fleet --brokers kafka.example.com:9092
    $ cistern fleet --site ~/sites --watch

The first line is the health summary. It is followed by the problems, each with
a suggested fix, a row per site, unhealthy sites first, and the latest changes.
--site with one site shows its gateways, --wide those of all sites.

Kafka's address and login come from the first directory in --site, or from
--config: a file with an [uplink.kafka] section, as on a gateway. That may also
contain [uplink.proxy], for a proxy that requires authentication. Without these
or --brokers, the config of this host's gateway is used.

--watch repeats the output until Ctrl-C or q. --json prints everything for
scripts, with --watch one line each time:

    $ cistern fleet --json | jq -e .summary.healthy

--serve shows the same information in a web UI:

    $ cistern fleet --config fleet.toml --serve localhost:8080

Access from other hosts requires authentication, for which you need a
certificate and a password file:

    $ cistern user add anna --file users
    $ cistern fleet --config fleet.toml --serve 0.0.0.0:8443 --cert-file fleet.pem --cert-key fleet.key --users-file users
`

// fleetCommand holds the flags of `cistern fleet`.
type fleetCommand struct {
	upstream upstreamFlags

	topic             string
	sites             siteFlag
	json, wide, watch bool

	serve string          // listen address of the web UI
	hosts []string        // additional host names of the web UI
	auth  basicauth.Files // for the web UI
}

func newFleet() *cobra.Command {
	var f fleetCommand
	c := &cobra.Command{
		Use:   "fleet",
		Short: "show all gateways of all sites, from Kafka",
		Long:  fleetHelp,
		Args:  arguments(0, 0, "no arguments"),
		RunE:  func(c *cobra.Command, _ []string) error { return f.run(c) },
	}
	f.upstream.add(c)
	flags := c.Flags()
	flags.StringVar(&f.topic, "topic", metadata.StatusStream, "the `NAME` of the topic")
	f.sites.add(c)
	flags.BoolVar(&f.watch, "watch", false, "repeat the output")
	flags.BoolVar(&f.json, "json", false, "print everything as JSON")
	wideFlag(c, &f.wide)
	flags.StringVar(&f.serve, "serve", "", "serve the web UI at this `ADDRESS`")
	flags.StringSliceVar(&f.hosts, "hosts", nil, "host `NAMES` besides localhost, as for a proxy")
	flags.StringVar(&f.auth.CertFile, "cert-file", "", "the `FILE` with the web UI's certificate")
	flags.StringVar(&f.auth.KeyFile, "cert-key", "", "the `FILE` with the certificate's key")
	flags.StringVar(&f.auth.PasswordFile, "users-file", "", "the `FILE` with the web UI's users")
	f.sites.takeArguments(c)
	return c
}

func (f *fleetCommand) run(c *cobra.Command) error {
	sites, err := f.sites.find()
	if err != nil {
		return err
	}
	client, site, err := f.upstream.reportsOf(sites, "fleet")
	if err != nil {
		return err
	}
	r := fleet.NewReader(client, f.topic, site)
	defer r.Close()
	r.Sent = sentFrom(sites)
	if err := r.Load(c.Context()); err != nil && !f.canWait(err) {
		return err
	}
	if f.serve != "" {
		return f.serveWebUI(c, r)
	}
	if f.watch {
		return f.repeat(c, r)
	}
	v := r.View(c.Context(), "")
	if site != "" && len(v.Gateways) == 0 {
		return noSuchSite(site)
	}
	settleDirs(c.ErrOrStderr(), sites, &v)
	return f.show(c.OutOrStdout(), &v, false)
}

// sentFrom returns a fleet.Reader.Sent for the directories of sites. Without any, it is for all that this computer knows.
func sentFrom(sites []namedSite) func() []fleet.Sent {
	var paths []string
	for _, s := range sites {
		if s.dir != nil {
			paths = append(paths, s.dir.Path)
		}
	}
	if len(sites) == 0 {
		paths = sitedir.Known()
	}
	if len(paths) == 0 {
		return nil
	}
	return func() []fleet.Sent { return sitedir.Waiting(paths...) }
}

// settleDirs takes the changes that have failed out of the sites' directories.
func settleDirs(w io.Writer, sites []namedSite, v *fleet.View) {
	var notes human.Groups
	for _, s := range sites {
		if s.dir == nil {
			continue
		}
		failed, err := s.dir.Settle(v.Changes(s.name))
		for _, o := range failed {
			notes.Add(s.name, sitedir.Describe(o))
		}
		if err != nil {
			notes.Add(s.name, "warning: its directory can't be brought up to date: "+err.Error())
		}
	}
	printGroups(w, &notes)
}

// canWait reports whether the command can continue despite err by waiting for the first report, or for its quota.
func (f *fleetCommand) canWait(err error) bool {
	keepsRunning := f.watch || f.serve != ""
	isTemporary := errors.Is(err, fleet.ErrNoTopic) || errors.Is(err, kafka.ErrThrottled)
	return keepsRunning && isTemporary
}

func noSuchSite(name string) error {
	return withHint(fmt.Errorf("no gateway of a site %q has reported", name), "`cistern fleet` without --site shows the names of all sites")
}

// pipeInterval is the interval of --watch if the output is not a terminal.
const pipeInterval = 10 * time.Second

// repeat prints the view periodically until the context is canceled or the user presses q.
func (f *fleetCommand) repeat(c *cobra.Command, r *fleet.Reader) error {
	var follower sync.WaitGroup
	defer follower.Wait()
	ctx, cancel := context.WithCancel(c.Context())
	defer cancel()
	follower.Go(func() { r.Follow(ctx) })

	out := c.OutOrStdout()
	interval := pipeInterval
	screen := onTerminal(out) && !f.json
	if screen {
		interval = watchInterval
		defer quitOnKey(c.InOrStdin(), cancel)()
	}
	for {
		v := r.View(ctx, "")
		if err := f.show(out, &v, screen); err != nil {
			return err
		}
		if retry.Sleep(ctx, interval) != nil {
			return nil
		}
	}
}

// ctrlC is the byte that a terminal in raw mode sends in place of SIGINT.
const ctrlC = 3

// quitOnKey calls quit when the user presses q or Ctrl-C. It returns a function that restores the terminal.
func quitOnKey(in io.Reader, quit func()) (restore func()) {
	f, isFile := in.(*os.File)
	if !isFile {
		return func() {}
	}
	fd := int(f.Fd())
	before, err := term.MakeRaw(fd)
	if err != nil { // not a terminal
		return func() {}
	}
	go func() {
		for key := make([]byte, 1); ; {
			if _, err := f.Read(key); err != nil || key[0] == 'q' || key[0] == ctrlC {
				quit()
				return
			}
		}
	}()
	return func() { _ = term.Restore(fd, before) }
}

// show prints the view. With screen, it overwrites the terminal.
func (f *fleetCommand) show(w io.Writer, v *fleet.View, screen bool) error {
	switch {
	case f.json && f.watch:
		return json.NewEncoder(w).Encode(v)
	case f.json:
		return writeJSON(w, v)
	case f.watch && !screen: // one line each time
		_, err := fmt.Fprintf(w, "%s  %s\n", v.Time.Local().Format(time.TimeOnly), human.Printable(v.Summary.Text))
		return err
	}
	var b strings.Builder
	showFleet(&b, newColors(w), v, f.wide)
	if screen {
		width, height, _ := term.GetSize(int(unwrap(w).(*os.File).Fd())) // 0 if they are unknown
		return redraw(w, firstLines(b.String(), height, width))
	}
	_, err := io.WriteString(w, b.String())
	return err
}

// headerTimeout is the time limit for the header of a browser's request.
const headerTimeout = 10 * time.Second

// withMetrics adds /metrics to the web UI.
func withMetrics(r *fleet.Reader, ui http.Handler) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("/", ui)
	mux.HandleFunc("GET /metrics", func(w http.ResponseWriter, request *http.Request) {
		v := r.View(request.Context(), "")
		w.Header().Set("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
		v.WriteMetrics(w)
	})
	return mux
}

// serveWebUI serves the web UI until Ctrl-C.
func (f *fleetCommand) serveWebUI(c *cobra.Command, r *fleet.Reader) error {
	l, err := net.Listen("tcp", f.serve)
	if err != nil {
		return err
	}
	defer l.Close()
	server := http.Server{Handler: withMetrics(r, webui.Handler(r)), ReadHeaderTimeout: headerTimeout}
	url := "http://" + l.Addr().String()
	switch local := l.Addr().(*net.TCPAddr).IP.IsLoopback(); {
	case f.auth != basicauth.Files{}:
		guard, err := basicauth.Open(f.auth)
		if err != nil {
			return usageError("the web UI needs --cert-file, --cert-key and --users-file", "%w", err)
		}
		l, url = guard.Protect(&server, l), "https://"+l.Addr().String()
	case !local:
		return usageError("add --cert-file, --cert-key and --users-file, or serve on localhost:8080", "other hosts can reach %s, so the web UI requires authentication", f.serve)
	default:
		log := slog.New(slog.NewTextHandler(c.ErrOrStderr(), nil))
		server.Handler = admission.Hosts{Address: l.Addr().String(), Names: f.hosts}.Protect(server.Handler, "--hosts", log, api.WriteError)
	}
	ctx, cancel := context.WithCancel(c.Context())
	defer cancel()
	context.AfterFunc(ctx, func() { server.Close() })
	go r.Follow(ctx)
	fmt.Fprintf(c.OutOrStdout(), "Open %s in a browser. Press Ctrl-C to stop.\n", url)
	if err := server.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// escapes matches the control sequences for colors.
var escapes = regexp.MustCompile("\x1b\\[[0-9;]*m")

// firstLines returns as many lines of text as fit on a terminal of this size. A size of 0 is unknown.
func firstLines(text string, height, width int) string {
	lines := strings.SplitAfter(text, "\n")
	rows := 2 // for the cursor, and the last line
	for i, line := range lines {
		rows += max(0, utf8.RuneCountInString(escapes.ReplaceAllString(line, ""))-2)/max(1, width) + 1
		sizeKnown := height > 0 && width > 0
		if left := len(lines) - i; sizeKnown && rows > height && left > 2 {
			return strings.Join(lines[:i], "") + fmt.Sprintf("and %s: make the window larger, or choose a site with --site\n", human.Plural(left-1, "more line"))
		}
	}
	return text
}
