package agent

import (
	"reflect"
	"slices"
	"sync"

	"cistern/bridge/mqtt"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
)

// routing caches the latest Router and the routes it was built from.
type routing struct {
	mu         sync.Mutex
	routes     []record.Route
	partitions []int32 // partition count of each route's stream
	router     *mqtt.Router
}

// newRouter returns a Router for the current routes. Each connection holds on to its Router, so a new one is
// built only when the routes or their partition counts have changed.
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

// router is like newRouter but falls back to the previous Router on error, since the site may briefly lack a
// stream.
func (a *Agent) router() *mqtt.Router {
	router, _ := a.newRouter()
	return router
}

func (a *Agent) routes() []record.Route {
	var routes []record.Route
	hasKafka := a.config.Kafka.Address != "" || a.hasPeers() && hasKafkaListener(a.site.Image())
	for _, r := range a.config.MQTT.Routes {
		r.HasKafkaProducers = hasKafka
		stream := a.stream(r.Stream)
		r.Acks, r.Local = stream.Acks, !stream.Drains()
		r.OmitsTopic = !a.config.MQTT.HasHeader(record.HeaderTopic)
		r.AddsUser = a.config.MQTT.HasHeader(record.HeaderUser)
		r.AddsClient = a.config.MQTT.HasHeader(record.HeaderClient)
		routes = append(routes, r)
	}
	// Subscribers also receive commands, and messages from streams that only other gateways route to.
	// Messages published on this gateway match an earlier route.
	if a.config.Downlink.Topic != "" {
		routes = append(routes, record.Route{Filter: "#", Stream: metadata.CommandsStream, Acks: metadata.AcksAll})
	}
	if !a.hasPeers() {
		return routes
	}
	for _, c := range a.site.Streams() {
		routed := slices.ContainsFunc(routes, func(r record.Route) bool { return r.Stream == c.Name })
		if !routed && isForSubscribers(c.Name) && !a.site.Image().IsUndeclared(c.Name) {
			routes = append(routes, record.Route{Filter: "#", Stream: c.Name, Acks: c.Acks})
		}
	}
	return routes
}

// routablePartitions implements mqtt.Config.Routable.
func (a *Agent) routablePartitions() (all []metadata.PartitionID) {
	for _, c := range a.site.Streams() {
		if !isForSubscribers(c.Name) {
			continue
		}
		for n := range c.Partitions {
			all = append(all, metadata.PartitionID{Stream: c.Name, Partition: n})
		}
	}
	return all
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

// checkKafkaListener forces devices to reconnect when the site gains its first Kafka listener, so that their
// subscriptions read all partitions; see record.Route.HasKafkaProducers.
func (a *Agent) checkKafkaListener(before, image *metadata.Image) {
	first := hasKafkaListener(image) && !hasKafkaListener(before)
	if first && a.config.Kafka.Address == "" {
		a.disconnectDevices()
	}
}
