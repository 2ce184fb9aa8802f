package agent

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"

	"cistern/agent/centre"
	"cistern/agent/clock"
	"cistern/agent/login"
	"cistern/agent/page"
	"cistern/agent/process"
	"cistern/agent/site"
	"cistern/agent/status"
	"cistern/agent/tail"
	"cistern/agent/users"
	"cistern/bridge/certs"
	"cistern/bridge/export"
	"cistern/bridge/mqtt"
	"cistern/bridge/mqtt/access"
	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/session"
	"cistern/firmware/board"
	"cistern/gossip/metadata"
	"cistern/gossip/share"
	"cistern/segstore"
	"cistern/segstore/ingest"
	"cistern/segstore/vfs"
)

// ErrInUse is the error if another agent uses the data folder.
var ErrInUse = errors.New("another gateway uses this data folder")

// open makes all parts. Of these only the journal's committers run already.
func (a *Agent) open() error {
	for _, step := range []func() error{a.openStore, a.openSite, a.prepareContainer, a.openBootTimes, a.openIngest, a.openTables, a.openSettings, a.openUsers, a.openKafka, a.openOutbox, a.openStatus, a.openSystem} {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

func (a *Agent) storeConfig() segstore.Config {
	c := &a.config.Storage
	return segstore.Config{Dir: a.config.Gateway.Data, MaxBytes: c.MaxBytes, SegmentBytes: c.SegmentBytes, Logger: a.log, Version: a.version, FS: vfs.OS, Clock: a.clocks}
}

func (a *Agent) openStore() error {
	store, err := segstore.Open(a.storeConfig())
	if errors.Is(err, segstore.ErrInUse) {
		return fmt.Errorf("%s: %w", a.config.Gateway.Data, ErrInUse)
	}
	if err != nil {
		return err
	}
	a.store, a.flash = store, share.NewFlash(store.Stats().MaxBytes, a.reportShortage)
	a.instanceID, a.dataDisk = a.newInstanceID(), board.DiskOf(a.config.Gateway.Data)
	if err := a.putStreams(); err != nil {
		return err
	}
	o := store.Opened()
	a.log.Info("journal open", "segments", o.Segments, "scanned", o.Scanned, "damaged", o.Damaged, "clean", o.Clean,
		"took", o.Took.String(), "max_bytes", store.Stats().MaxBytes)
	return nil
}

// dataFolder returns the data folder for package site. The journal is open.
func (a *Agent) dataFolder() *site.Folder {
	return &site.Folder{Config: &a.config, Store: a.store, Logger: a.log, SaveRetained: a.saveRetained,
		SaveCursors: func(before, image *metadata.Image) error {
			return centre.SaveCursors(a.store, a.config.Gateway.Name, before, image)
		}}
}

func (a *Agent) openSite() (err error) {
	if !a.config.IsSite() {
		return nil
	}
	a.site, err = site.Open(site.Config{Folder: *a.dataFolder(), Version: a.version, Started: a.started, ProposeTimeout: proposeTimeout,
		OnChange:    func(before, image *metadata.Image) { a.outbox.Cursors.UpdateDrained(before, image) },
		OnEvacuated: a.disconnectDevices,
		Drain: func() site.DrainState {
			return site.DrainState{Uplink: a.outbox.UplinkState(), Stopped: a.warnings.Stopped(), HasQuarantine: a.outbox.HasQuarantine()}
		},
		Revision:   func() int64 { return a.settings.revision() },
		IsChanging: func() bool { return a.settings.isChanging() },
	})
	return err
}

// disconnectDevices has the devices connect to other gateways.
func (a *Agent) disconnectDevices() {
	if server := a.mqtt.Load(); server != nil {
		server.DisconnectClients()
	}
}

// checkLarge implements ingest.Config.CheckLarge.
func (a *Agent) checkLarge(batchBytes int) error {
	if err := site.CheckSegment(a.config.Gateway.Name, a.config.Storage.SegmentBytes, batchBytes); err != nil || a.site == nil {
		return err
	}
	return a.site.CheckLarge(batchBytes)
}

// putStreams makes the streams in the configuration, unless there is a site: site.announce makes those.
func (a *Agent) putStreams() error {
	if a.config.IsSite() {
		return nil
	}
	if err := a.dataFolder().ClaimLogsWithoutSite(); err != nil {
		return err
	}
	for _, s := range a.config.Streams {
		if known, ok := a.store.Stream(s.Name); ok {
			s.FirstTarget = known.FirstTarget
		} else {
			s.FirstTarget = a.config.FirstTarget(&s)
		}
		if err := a.store.PutStream(s); err != nil {
			return err
		}
	}
	return nil
}

func (a *Agent) openIngest() error {
	daily, _ := chooseWriteBudget(a.config.Storage.DailyWriteBudget, a.dataDisk)
	a.budget = ingest.NewBudget(a.store, daily)
	c := ingest.Config{Store: a.store, Budget: a.budget, CheckLarge: a.checkLarge, Logger: a.log}
	if a.site != nil {
		c.Journal = a.site.Forward
	}
	a.ingest = ingest.New(c)
	a.refused = &refusedLog{a: a, records: a.ingest}
	if a.site != nil { // this stream belongs to the gateway, so the site's journal does not have it
		c.Journal = nil
		a.refused.records = ingest.New(c)
	}
	return nil
}

// closeIngest commits the last records.
func (a *Agent) closeIngest() {
	a.refused.records.Close()
	a.ingest.Close()
}

// stream returns the configuration of a stream: the site's. Without a site it is that in the file, or the stored one of a
// stream that a Kafka client has created.
func (a *Agent) stream(name string) metadata.StreamConfig {
	if a.site != nil {
		s, _ := a.site.Stream(name)
		return s
	}
	s, ok := a.config.Stream(name)
	if !ok {
		s, _ = a.store.Stream(name)
	}
	return s
}

// partitions returns the number of a stream's partitions, or 0 if there is no such stream.
func (a *Agent) partitions(stream string) int32 { return a.stream(stream).Partitions }

// routing has the last Router, and the routes that it was made from.
type routing struct {
	mu         sync.Mutex
	routes     []mqtt.Route
	partitions []int32 // of the streams that the routes lead to
	router     *mqtt.Router
}

// newRouter returns a Router for the current routes. Each connection keeps its Router, so newRouter makes another one
// only when the routes or their partitions have changed.
func (a *Agent) newRouter() (*mqtt.Router, error) {
	last := &a.routing
	last.mu.Lock()
	defer last.mu.Unlock()
	routes, partitions := a.routes(), []int32{}
	for _, r := range routes {
		partitions = append(partitions, a.partitions(r.Stream))
	}
	if last.router != nil && reflect.DeepEqual(routes, last.routes) && slices.Equal(partitions, last.partitions) {
		return last.router, nil
	}
	router, err := mqtt.NewRouter(routes, a.partitions, a.config.Gateway.Site, a.clock.Mark)
	if err == nil {
		last.routes, last.partitions, last.router = routes, partitions, router
	}
	return last.router, err
}

// router returns newRouter's Router, or the last one if there is an error: the site may lack a stream for a moment.
func (a *Agent) router() *mqtt.Router {
	router, _ := a.newRouter()
	return router
}

// openUsers reads the users and access rules of MQTT and Kafka clients.
func (a *Agent) openUsers() (err error) {
	m := &a.config.MQTT
	if m.ACLFile != "" {
		a.access = access.Open(m.ACLFile)
	}
	if m.PasswordFile == "" && a.site == nil {
		return nil
	}
	if a.users, err = users.NewVerifier(m.PasswordFile); err != nil {
		return err
	}
	if a.site != nil {
		a.users.Site, a.users.SaltKey = a.site.Users, a.site.SaltKey
	}
	a.users.Remember(filepath.Join(a.config.Gateway.Data, "passwords"))
	return nil
}

// accessRevision implements mqtt.Config.Revision.
func (a *Agent) accessRevision() (sum uint64) {
	if a.users != nil {
		sum += a.users.Revision()
	}
	if a.site != nil {
		sum += a.site.Users.Revision()
	}
	if a.access != nil {
		sum += a.access.Revision()
	}
	return sum
}

// isOpen reports whether everybody on the network can use a listener.
func isOpen(anonymous, loopback bool, s *certs.Server) bool {
	return anonymous && !loopback && (s.CAFile == "" || s.ClientCertificate == certs.Optional)
}

func (a *Agent) newMQTT() (server *mqtt.Server, sessions *session.Durable, err error) {
	m := &a.config.MQTT
	c := mqtt.Config{
		Listeners: m.Listeners, UserAsClientID: m.UserAsClientID, Router: a.router, Limits: m.Limits,
		Appender: a.ingest, Refused: a.refused, Logs: a.findLog, Retained: a.retained, Shares: a.shares, Version: a.version, Metrics: a.sets[0], Logger: a.log,
		Flash: a.flash, Origin: a.origin, LoopOf: a.loopOf, Revision: a.accessRevision,
	}
	c.Limits.MemoryBytes = process.DeviceMemory()
	if a.site != nil {
		c.WasAway, c.IsAvailable = a.site.WasAway, a.site.IsAvailable
	}
	if m.PasswordFile != "" || a.config.NeedsSiteUsers() {
		c.Auth = a.users
	}
	if a.users != nil {
		c.Accounts = a.users.Account
	}
	if a.access != nil {
		c.Access = a.access
	}
	var open []string
	for _, l := range m.Listeners {
		if isOpen(l.Anonymous, l.Loopback(), &l.Server) {
			open = append(open, l.Address)
		}
	}
	if k := &a.config.Kafka; k.Address != "" && isOpen(k.Anonymous, k.Loopback(), &k.Server) {
		open = append(open, k.Address)
	}
	for _, warning := range exposedFiles(&a.config) {
		a.log.Warn(warning)
	}
	a.health.Update(status.AnonymousListener, len(open) > 0, "%s", strings.Join(open, ", "))
	sessions = a.newSessions(&server)
	c.Sessions = sessions
	server = mqtt.New(c)
	return server, sessions, nil
}

func (a *Agent) routes() []mqtt.Route {
	var routes []mqtt.Route
	for _, r := range a.config.MQTT.Routes {
		r.Acks, r.OmitsTopic = a.stream(r.Stream).Acks, !a.config.MQTT.TopicHeader
		if a.site != nil {
			r.Partitions = a.site.PartitionsHere(r.Stream)
		}
		routes = append(routes, r)
	}
	if a.site == nil {
		return routes
	}
	// Subscribers also get messages from streams that only other gateways have a route to. Messages that arrive here match
	// an earlier route.
	for _, c := range a.site.Streams() {
		if !metadata.IsReserved(c.Name) && !slices.ContainsFunc(routes, func(r mqtt.Route) bool { return r.Stream == c.Name }) {
			routes = append(routes, mqtt.Route{Filter: "#", Stream: c.Name, Acks: c.Acks})
		}
	}
	return routes
}

// findLog returns a partition's log for subscribers. On a site, it reads from another gateway if there is no replica here.
func (a *Agent) findLog(p metadata.PartitionID) (fanout.Log, error) {
	if a.site != nil {
		return a.site.Logs.Open(p)
	}
	if log := a.store.Log(p); log != nil {
		return log, nil
	}
	return nil, fmt.Errorf("%s: %w", p, segstore.ErrUnknownStream)
}

func (a *Agent) openStatus() error {
	socket, err := a.config.SocketPath()
	if err != nil {
		return err
	}
	a.status = &status.Server{Socket: socket, HTTP: a.config.Status.HTTP, Gatherer: a, Gateway: a.otherGateway, Sets: a.sets, Log: a.log,
		Hosts: a.config.Status.Hosts, ReportEvery: a.reports.interval(), Page: page.Handler(a.reports), Bundle: a.bundleParts()}
	status.ForgetDevice.Handle(a.status, func(ctx context.Context, o status.DeviceOrder) error { return a.ForgetDevice(ctx, o.Client) })
	status.GetLogins.Handle(a.status, func(_ context.Context, q status.UserQuery) (*status.Logins, error) {
		return ReadLogins(&a.config, q.User), nil
	})
	if a.settings != nil {
		a.settings.handleOrders(a.status)
	}
	if files := a.config.Status.Files; files.CertFile != "" {
		a.status.Login, err = login.Open(files)
	}
	return err
}

func (a *Agent) openBootTimes() error {
	var s clock.Site
	if a.site != nil {
		s = a.site
	}
	a.bootTimes = clock.NewBootTimes(a.clock, a.store.State(), s, a.log)
	return nil
}

// otherGateway returns a client for another gateway of the site, or nil for the name of this gateway.
func (a *Agent) otherGateway(name string) (*status.Client, error) {
	switch {
	case name == a.config.Gateway.Name:
		return nil, nil
	case a.site == nil:
		return nil, fmt.Errorf("%q: %w", name, status.ErrNoSite)
	}
	return a.site.Client(name)
}

// listenToOperators has the status server accept orders at its socket, and also at the site port if there is a site.
func (a *Agent) listenToOperators() {
	a.outbox.HandleOrders(a.status)
	a.status.Transfer = struct {
		*centre.Outbox
		*export.Destination
	}{a.outbox, &export.Destination{Store: a.store, Records: a.ingest, Stream: a.stream, IsOnSite: a.site != nil}}
	if a.site != nil {
		a.site.HandleOrders(a.status)
	}
	if a.updates != nil {
		a.updates.handleOrders(a.status)
	}
}

// newOutbox returns the outbox of this gateway. It opens nothing yet.
func (a *Agent) newOutbox() *centre.Outbox {
	c := centre.Config{Gateway: &a.config, Store: a.store, Journal: a.storeConfig(), Stream: a.stream, BootAt: a.bootTimes.BootAt,
		Origin: a.origin, InstanceID: a.instanceID, Logins: &a.logins, Now: a.today, Logger: a.log}
	if s := a.site; s != nil {
		c.Site, c.Replicas, c.Quorum = s, s.Replicas, s.Quorum
	}
	return centre.New(c)
}

func (a *Agent) openOutbox() error {
	a.outbox = a.newOutbox()
	err := a.outbox.Open()
	a.reports.poster = a.outbox.Poster()
	return err
}

// Tail implements status.Gatherer.
func (a *Agent) Tail(ctx context.Context, q status.TailQuery, emit tail.Emit) error {
	source := tail.Source{Store: a.store, Log: a.findLog, Quarantine: a.outbox.TailQuarantine, SiteStreams: func() []metadata.StreamConfig {
		if a.site.ID() == "" {
			return nil
		}
		return a.site.Streams()
	}}
	return source.Tail(ctx, q, emit)
}
