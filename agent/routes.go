package agent

import (
	"reflect"
	"slices"
	"sync"

	"cistern/bridge/mqtt"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
)

// routing has the last Router, and the routes that it was made from.
type routing struct {
	mu         sync.Mutex
	routes     []record.Route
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

func (a *Agent) routes() []record.Route {
	var routes []record.Route
	hasKafka := a.config.Kafka.Address != "" || a.hasPeers() && hasKafkaListener(a.site.Image())
	for _, r := range a.config.MQTT.Routes {
		r.HasKafkaProducers = hasKafka
		stream := a.stream(r.Stream)
		r.Acks, r.Local, r.OmitsTopic = stream.Acks, !stream.Drains(), !a.config.MQTT.TopicHeader
		if a.hasPeers() {
			r.Partitions = a.site.PartitionsHere(r.Stream)
		}
		routes = append(routes, r)
	}
	// Subscribers also get commands, and messages from streams that only other gateways have a route to. Messages that arrive
	// here match an earlier route.
	if a.config.Downlink.Topic != "" {
		routes = append(routes, record.Route{Filter: "#", Stream: metadata.CommandsStream, Acks: metadata.AcksAll})
	}
	if !a.hasPeers() {
		return routes
	}
	for _, c := range a.site.Streams() {
		routed := slices.ContainsFunc(routes, func(r record.Route) bool { return r.Stream == c.Name })
		if !routed && !metadata.IsReserved(c.Name) && c.Name != metadata.ReceiptsStream {
			routes = append(routes, record.Route{Filter: "#", Stream: c.Name, Acks: c.Acks})
		}
	}
	return routes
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

// noteKafkaListener makes the devices reconnect when the site gets its first Kafka listener. Their subscriptions then read all
// partitions: see record.Route.HasKafkaProducers.
func (a *Agent) noteKafkaListener(before, image *metadata.Image) {
	first := hasKafkaListener(image) && !hasKafkaListener(before)
	if first && a.config.Kafka.Address == "" {
		a.disconnectDevices()
	}
}
