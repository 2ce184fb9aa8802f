package siteconfig

import (
	"maps"
	"slices"
	"strings"

	"cistern/agent/config"
	"cistern/bridge/mqtt/topicmap"
)

// routesOption is the path of [[mqtt.route]]. RoutePrefix and a filter are the path of one route.
const (
	routesOption = "mqtt.route"
	RoutePrefix  = routesOption + "."
)

// Routes is the list [[mqtt.route]] as it is written, with a map for each route. A route is identified by its filter.
type Routes []any

// RoutesOf returns the routes that a gateway's layers set. It omits the default route.
func RoutesOf(l config.Layers) (routes Routes) {
	var route map[string]any
	for _, o := range asWritten(l.Options(false)) {
		switch {
		case !strings.HasPrefix(o.Path, routesOption+"[") || o.IsDefault():
		case o.Value == nil: // its header
			route = map[string]any{}
			routes = append(routes, route)
		case route != nil:
			route[o.Path[strings.LastIndexByte(o.Path, '.')+1:]] = o.Value
		}
	}
	return routes
}

// String returns the routes as a TOML value. Equal routes have the same one.
func (r Routes) String() string { return config.FormatValue([]any(r)) }

func filterOf(route any) string {
	table, _ := route.(map[string]any)
	filter, _ := table["filter"].(string)
	return filter
}

func (r Routes) index(filter string) int {
	return slices.IndexFunc(r, func(route any) bool { return filterOf(route) == filter })
}

// With returns r with more routes, each of which must have a filter. One whose filter exists sets options of that route. The first
// matching route wins, so a new one goes as far up as it can without hiding a narrower one, or overtaking one that precedes it in more.
func (r Routes) With(more Routes) Routes {
	r = slices.Clone(r)
	next := 0 // follows the previous route in more
	for _, route := range more {
		filter := filterOf(route)
		if i := r.index(filter); i >= 0 {
			merged := maps.Clone(r[i].(map[string]any)) // both have a filter, so they are tables
			maps.Copy(merged, route.(map[string]any))
			r[i] = merged
			next = i + 1
			continue
		}
		for i, other := range r {
			if topicmap.Covers(filterOf(other), filter) {
				next = min(next, i)
				break
			}
			if topicmap.Covers(filter, filterOf(other)) {
				next = max(next, i+1)
			}
		}
		r = slices.Insert(r, next, route)
		next++
	}
	return r
}

// Without returns r without the route for a filter, if it has one.
func (r Routes) Without(filter string) Routes {
	return slices.DeleteFunc(slices.Clone(r), func(route any) bool { return filterOf(route) == filter })
}
