package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"cistern/agent/admin/bundle"
	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/datadir"
	"cistern/agent/host/privdrop"
	"cistern/segstore"
)

const bundleHelp = `Bundle writes a single file to attach to a support request. It contains the
status of this gateway and the others in its site, its config, its log, and
kernel messages about the disk. If the gateway is not running, bundle also
checks all records.

    $ cistern bundle
    $ cistern bundle --gateway 10.0.0.11 --key-file site.key

The file contains no passwords, keys or messages. To inspect it:

    $ tar xzf cistern-gateway-1-20261221-071500.tar.gz

Run the command as the gateway's user or with sudo. Otherwise some parts are
missing, and the output lists them.
`

// Timeouts of the parts of a bundle.
const (
	bundlePartTimeout  = 20 * time.Second
	bundleCheckTimeout = 3 * time.Minute // checking every record on a full disk can take longer
)

func newBundle() *cobra.Command {
	var gateway gatewayFlags
	out := ""
	c := &cobra.Command{
		Use:   "bundle",
		Short: "write a diagnostics file for a support request",
		Long:  bundleHelp,
		Args:  arguments(0, 0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			name, parts, err := bundleParts(c, &gateway)
			if err != nil {
				return err
			}
			dir := "cistern-" + fileName(name) + "-" + time.Now().UTC().Format("20060102-150405")
			path := cmp.Or(out, dir+".tar.gz")
			// O_EXCL does not follow symlinks.
			file, err := privdrop.AsRoot(func() (*os.File, error) { return os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600) })
			if errors.Is(err, fs.ErrPermission) {
				return withHint(err, "use --out to write to a directory that you own")
			}
			if err != nil {
				return err
			}
			results, err := bundle.Write(c.Context(), file, dir, parts)
			if err = errors.Join(err, file.Close()); err != nil {
				_ = asRoot(func() error { return os.Remove(path) })
				return err
			}
			return showBundle(c, path, results)
		},
	}
	gateway.addClientFlags(c)
	c.Flags().StringVar(&out, "out", "", "the `FILE` to write")
	return c
}

// showBundle lists the parts of a bundle.
func showBundle(c *cobra.Command, path string, results []bundle.Result) error {
	var b strings.Builder
	var list pairs
	for _, r := range results {
		list.add(r.Name, r.Text)
	}
	list.write(&b, newColors(c.OutOrStdout()))
	return printf(c, "%s\nIt contains no passwords, keys or messages. You can inspect it before sending:\n%s\n", &b, path)
}

// fileName replaces the characters in name that are not allowed in a file name.
func fileName(name string) string {
	return strings.Map(func(r rune) rune {
		if strings.ContainsRune(`/\: `, r) || r < ' ' {
			return '_'
		}
		return r
	}, name)
}

// bundleParts returns the name of the gateway and the parts of its bundle.
func bundleParts(c *cobra.Command, gateway *gatewayFlags) (name string, parts []bundle.Part, err error) {
	client, err := gateway.client()
	var d *api.Document
	if err == nil {
		d, err = client.Status(c.Context())
	}
	if err == nil {
		parts = runningParts(client, d)
		name = d.Gateway.Name
	}
	if !gateway.remote.isEmpty() {
		return name, parts, err
	}
	_, missing := os.Stat(config.Default().Gateway.Data)
	if gateway.isEmpty() && errors.Is(err, api.ErrNotRunning) && errors.Is(missing, fs.ErrNotExist) {
		return "", nil, &exitError{errors.New("there is no gateway on this host"),
			"specify one with --gateway HOST and --key-file FILE, or the data directory of a stopped one with --data", exitNotRunning}
	}
	if err != nil {
		name, parts = stoppedParts(gateway, err, showProgress(c.ErrOrStderr()))
	}
	if client != nil && err != nil && !errors.Is(err, api.ErrNotRunning) { // the gateway may be hung
		parts = append(parts, logPart(client), goroutinesPart(client))
	}
	return name, append(parts, bundle.Part{Name: "journal.txt", Content: "service log, including earlier runs", Timeout: bundlePartTimeout, Get: bundle.Journal}), nil
}

// commonParts are the parts that bundle.HostParts provides.
var commonParts = []struct{ name, content string }{
	{"config.txt", "options that differ from the defaults"},
	{"system.txt", "versions, clock, memory, free space"},
	{"kernel.txt", "the kernel's messages about the hardware"},
	{"files.txt", "names and sizes of the files in the data directory"},
}

// servedPart returns a part that the gateway serves at a path.
func servedPart(client *api.Client, path, name, content string) bundle.Part {
	return bundle.Part{Name: name, Content: content, Timeout: bundlePartTimeout, Get: func(ctx context.Context, w io.Writer) error {
		return client.Copy(ctx, path, w)
	}}
}

func logPart(client *api.Client) bundle.Part {
	return servedPart(client, "/api/v1/bundle/log.txt", "log.txt", "latest lines of the log since the start")
}

func goroutinesPart(client *api.Client) bundle.Part {
	return servedPart(client, "/debug/pprof/goroutine?debug=1", "goroutines.txt", "goroutines")
}

// runningParts returns the parts that a running gateway provides.
func runningParts(client *api.Client, d *api.Document) (parts []bundle.Part) {
	add := func(name, content string, get func(context.Context, io.Writer) error) {
		parts = append(parts, bundle.Part{Name: name, Content: content, Timeout: bundlePartTimeout, Get: get})
	}
	add("status.json", "state of the gateway", func(_ context.Context, w io.Writer) error { return writeJSON(w, d.WithoutPayloads()) })
	for _, p := range commonParts {
		parts = append(parts, servedPart(client, "/api/v1/bundle/"+p.name, p.name, p.content))
	}
	parts = append(parts, servedPart(client, "/metrics", "metrics.txt", "metrics"), logPart(client), goroutinesPart(client))
	if d.Site == nil {
		return parts
	}
	for _, m := range d.Site.Members {
		if m.Name == d.Gateway.Name {
			continue
		}
		add("status-"+fileName(m.Name)+".json", "state of "+m.Name, func(ctx context.Context, w io.Writer) error {
			if m.State != api.MemberAlive {
				return fmt.Errorf("%s is %s", m.Name, m.State)
			}
			other, err := client.ForGateway(m.Name).Status(ctx)
			if err != nil {
				return err
			}
			return writeJSON(w, other.WithoutPayloads())
		})
	}
	return parts
}

// stoppedParts returns the name of an unresponsive gateway and the parts that can be collected without it.
// reason is the error from the status request.
func stoppedParts(gateway *gatewayFlags, reason error, progress func(percent int)) (name string, parts []bundle.Part) {
	add := func(name, content string, timeout time.Duration, get func(w io.Writer) error) {
		parts = append(parts, bundle.Part{Name: name, Content: content, Timeout: timeout, Get: func(_ context.Context, w io.Writer) error { return get(w) }})
	}
	c, configErr := gateway.loadEffective()
	c.Gateway.Data = cmp.Or(gateway.data, c.Gateway.Data)
	if errors.As(configErr, new(dataError)) {
		c.Gateway.Data = os.DevNull // the parts that need the directory fail
	}
	name = datadir.Name(&c.Gateway)
	if errors.Is(reason, context.DeadlineExceeded) {
		reason = errors.New("the gateway is running but not responding")
	}
	add("status.json", "state of the gateway", bundlePartTimeout, func(io.Writer) error { return reason })
	common := bundle.HostParts(&c, fullVersion())
	common["kernel.txt"] = func(w io.Writer) error { return asRoot(func() error { return bundle.Kernel(w) }) }
	for _, p := range commonParts {
		add(p.name, p.content, bundlePartTimeout, common[p.name])
	}
	if configErr != nil {
		add("config-errors.txt", "config errors", bundlePartTimeout, func(w io.Writer) error {
			_, err := fmt.Fprintln(w, configErr)
			return err
		})
	}
	add("check.txt", "output of `cistern check`", bundleCheckTimeout, func(w io.Writer) error { return checkStore(w, c.Gateway.Data, progress) })
	return name, parts
}

// checkStore writes the output of `cistern check`.
func checkStore(w io.Writer, dir string, progress func(percent int)) error {
	store, err := segstore.Inspect(dir)
	if err != nil {
		return err
	}
	r, err := store.Verify(progress)
	if err != nil {
		return err
	}
	var b strings.Builder
	showCheck(&b, colors{}, &r)
	_, err = io.WriteString(w, b.String())
	return err
}
