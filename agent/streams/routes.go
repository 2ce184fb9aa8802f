package streams

import (
	"maps"
	"reflect"
	"slices"
	"sync"

	"cistern/agent/config"
	"cistern/agent/host/clock"
	"cistern/agent/site"
	"cistern/bridge/mqtt"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
)

// Routes combines the routes in a gateway's config with the streams that its site has now. It implements [mqtt.Routes].
type Routes struct {
	live  func() *config.Config
	site  *site.Site
	clock *clock.Clock

	// The latest Router, and what it was built from.
	mu         sync.Mutex
	routes     []record.Route
	partitions []int32 // partition count of each route's stream
	router     *mqtt.Router
}

// NewRoutes returns the routes of a gateway. live returns its current config, and clock marks the records that arrive before it is set.
func NewRoutes(live func() *config.Config, s *site.Site, clock *clock.Clock) *Routes {
	return &Routes{live: live, site: s, clock: clock}
}

// CheckRoutes returns the error that [Routes.Build] would return once the site has the streams in c.
func CheckRoutes(c *config.Config) error {
	partitions := func(stream string) int32 {
		s, _ := c.Stream(stream)
		return s.Partitions
	}
	_, err := mqtt.NewRouter(c.MQTT.Routes, partitions, c.Gateway.Site, nil)
	return err
}

// Build returns a Router for the current routes, or the previous one and the error of [mqtt.NewRouter]. A new Router
// empties each connection's route cache, so one is built only when the routes or their partition counts have changed.
func (r *Routes) Build() (*mqtt.Router, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	routes := r.List()
	var partitions []int32
	for _, route := range routes {
		partitions = append(partitions, r.partitionCount(route.Stream))
	}
	if r.router != nil && reflect.DeepEqual(routes, r.routes) && slices.Equal(partitions, r.partitions) {
		return r.router, nil
	}
	router, err := mqtt.NewRouter(routes, r.partitionCount, r.live().Gateway.Site, r.clock.Mark)
	if err == nil {
		r.routes = routes
		r.partitions = partitions
		r.router = router
	}
	return r.router, err
}

// Router is like Build but ignores the error, since the site may briefly lack a stream. It returns nil until the site
// has had all of them.
func (r *Routes) Router() *mqtt.Router {
	router, _ := r.Build()
	return router
}

// partitionCount returns 0 if there is no such stream.
func (r *Routes) partitionCount(stream string) int32 {
	c, _ := r.site.Stream(stream)
	return c.Partitions
}

// List returns the current routes, in the order in which they are tried.
func (r *Routes) List() (routes []record.Route) {
	c := r.live()
	shared := r.site.SharedImage()
	hasKafka := c.Kafka.Address != "" || hasKafkaListener(shared)
	for _, route := range c.MQTT.Routes {
		stream, _ := r.site.Stream(route.Stream)
		route.Acks = stream.Acks
		route.Local = !stream.Drains()
		route.HasKafkaProducers = hasKafka
		route.OmitsTopic = !c.MQTT.HasHeader(record.HeaderTopic)
		route.AddsUser = c.MQTT.HasHeader(record.HeaderUser)
		route.AddsClient = c.MQTT.HasHeader(record.HeaderClient)
		routes = append(routes, route)
	}
	// Subscribers also receive commands, and messages from streams that only other gateways route to.
	// Messages published on this gateway match an earlier route.
	if c.Downlink.Topic != "" {
		routes = append(routes, record.Route{Filter: "#", Stream: metadata.CommandsStream, Acks: metadata.AcksAll})
	}
	for _, name := range slices.Sorted(maps.Keys(shared.Streams)) {
		routed := slices.ContainsFunc(routes, func(route record.Route) bool { return route.Stream == name })
		if !routed && isForSubscribers(name) && !shared.IsUndeclared(name) {
			routes = append(routes, record.Route{Filter: "#", Stream: name, Acks: shared.Streams[name].Config.Acks})
		}
	}
	return routes
}

// PartitionsOf implements downlink.Config.Partitions.
func (r *Routes) PartitionsOf(topic string) []metadata.PartitionID {
	router := r.Router()
	if router == nil || topic[0] == '$' {
		return nil
	}
	routed := router.PartitionOf(topic)
	others := slices.DeleteFunc(router.Partitions(topic), func(p metadata.PartitionID) bool { return p == routed })
	return slices.Insert(others, 0, routed)
}

// Routable implements mqtt.Routes.
func (r *Routes) Routable() (all []metadata.PartitionID) {
	for _, c := range r.site.Streams() {
		if !isForSubscribers(c.Name) {
			continue
		}
		for n := range c.Partitions {
			all = append(all, metadata.PartitionID{Stream: c.Name, Partition: n})
		}
	}
	return all
}

// IsSplit implements retained.Config.IsSplit. Where devices can publish to several partitions, a route change on any
// gateway may have moved the topic.
func (r *Routes) IsSplit(topic string) bool {
	var partitions int32
	for name, s := range r.site.Image().Streams {
		if isForSubscribers(name) && name != metadata.CommandsStream {
			partitions += s.Config.Partitions
		}
	}
	return partitions > 1 || r.live().Downlink.Allows(topic)
}

// isForSubscribers reports whether a stream may hold messages for MQTT subscribers.
func isForSubscribers(stream string) bool {
	return !metadata.IsReserved(stream) && stream != metadata.ReceiptsStream
}

// hasKafkaListener reports whether any gateway of a site serves Kafka clients.
func hasKafkaListener(image *metadata.Image) bool {
	for _, m := range image.Members {
		if m.Kafka != "" {
			return true
		}
	}
	return false
}
