package admin

import (
	"cmp"
	"fmt"
	"maps"
	"net/http"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"cistern/agent/admin/topics"
	"cistern/agent/admin/webui"
	"cistern/agent/api"
	"cistern/agent/config/configdata"
	"cistern/agent/fleet"
	"cistern/gossip/base/await"
	"cistern/gossip/base/docgen"
)

// operation is what Server.routes does not say about a route. For the requests that exchange JSON, all of it
// comes from their declaration in package api; the others are in handwritten.
type operation struct {
	id, text          string
	parameters        []parameter
	request, response body
	errors            []int // statuses, besides those for authentication
}

// body is the content of a request or a response.
type body struct {
	mediaType string         // "" if there is none
	types     []reflect.Type // alternatives for a JSON value or line; none if it is not JSON
}

func jsonOf[T any]() body { return body{"application/json", []reflect.Type{reflect.TypeFor[T]()}} }

// parameter is in the query, unless the path has {name}.
type parameter struct {
	name   string
	schema object
	text   string
}

var (
	stringType  = object{"type": "string"}
	stringsType = object{"type": "array", "items": stringType}
	countType   = object{"type": "integer", "format": "int64", "minimum": 0}
	timeType    = object{"type": "string", "format": "date-time"}

	gatewayParameter = parameter{"gateway", stringType, "Another gateway of the site, to which the request is forwarded."}
	siteParameter    = parameter{"site", stringType, "The name of a site; all sites if omitted."}
)

// requestErrors are the statuses of a request that a handler executes, or that is forwarded to another gateway.
var requestErrors = []int{404, 409, 500, 503}

var handwritten = map[string]operation{
	"GET /api/v1/status": {
		id: "GetStatus", text: "Returns the gateway's complete state, like `cistern status --json`. A client of the TCP address that may not see devices gets it without their names.",
		parameters: []parameter{gatewayParameter}, response: jsonOf[api.Document](), errors: requestErrors,
	},
	"GET /api/v1/report": {
		id: "GetReport", text: "Returns the short form of the status that the gateway sends upstream.", response: jsonOf[api.Report](),
	},
	"GET /health": {
		id: "GetHealth", text: "Returns the active warnings. The status is 503 if one of them has the severity `error`.",
		response: jsonOf[api.HealthResponse](),
	},
	"GET /metrics": {
		id: "GetMetrics", text: "Returns the metrics in the Prometheus text format. See metrics.md.", response: body{mediaType: "text/plain"},
	},
	"GET /debug/pprof/{profile...}": {
		id: "GetProfile", text: "Returns a profile for `go tool pprof`. See https://pkg.go.dev/net/http/pprof for the profiles and all of their parameters.",
		parameters: []parameter{
			{"profile", stringType, "Such as `heap`, `goroutine` or `profile`."},
			{"debug", countType, "1 for text instead of the binary format."},
		},
		response: body{mediaType: "*/*"},
	},
	"GET /api/v1/devices": {
		id: "ListDevices", text: "Returns the MQTT clients that are connected, rejected or offline.",
		parameters: []parameter{
			{"filter", stringType, "Part of the client ID, user, address or rejection reason. Ignores case."},
			{"client", stringType, "A whole client ID. The response then includes the device's subscriptions and queue."},
			{"values", object{"type": "boolean", "default": false}, "Whether to include the latest message on each of the device's topics. Needs `client`."},
			{"site", object{"type": "boolean", "default": false}, "Whether to include the devices of all gateways of the site."},
			gatewayParameter,
		},
		response: jsonOf[api.DeviceList](), errors: requestErrors,
	},
	"GET /api/v1/tail": {
		id: "Tail", text: "Streams committed records, in order per partition. It starts with the next new record, unless `from`, `since` or `last` " +
			"selects an earlier one. Each line is a record. If the tail fails after it has started, the last line is an error. " +
			"With the request header `Cistern-Gaps: true`, a tail that follows also sends a JSON line wherever it skips records that are gone.",
		parameters: []parameter{
			{"filter", object{"type": "string", "default": "#"}, "An MQTT topic filter."},
			{"stream", stringType, "One stream instead of all. Internal streams are only included by name, and never on the TCP address."},
			{"from", object{"type": "string", "enum": []string{"beginning", "end"}, "default": "end"}, "`beginning` starts at the oldest stored record."},
			{"since", timeType, "Starts with the stored records that have this timestamp or a later one."},
			{"until", timeType, "Omits the records with a later timestamp, and implies `follow=false`."},
			{"last", countType, "Starts with this many of the newest stored records."},
			{"limit", countType, "Stops after this many records; 0 for no limit."},
			{"follow", object{"type": "boolean", "default": true}, "Whether to wait for new records at the end."},
			{"format", object{"type": "string", "enum": []string{"json", "csv"}, "default": "json"}, "`csv` returns `text/csv`, like `cistern tail --csv`."},
		},
		response: body{"application/x-ndjson", []reflect.Type{reflect.TypeFor[api.TailRecord](), reflect.TypeFor[api.GapLine](), reflect.TypeFor[api.ErrorLine]()}},
		errors:   []int{400, 503},
	},
	"GET /api/v1/bundle/{part}": {
		id: "GetBundlePart", text: "Returns one file of a support bundle. Its text is meant for people, and may change.",
		parameters: []parameter{{"part", object{"type": "string", "enum": []string{"config.txt", "files.txt", "kernel.txt", "log.txt", "system.txt"}}, "The name of the file."}},
		response:   body{mediaType: "text/plain"}, errors: []int{404, 500},
	},
	"GET /api/v1/config/layers": {
		id: "GetConfigLayers", text: "Returns the inputs from which the gateway computed its configuration.",
		parameters: []parameter{gatewayParameter}, response: jsonOf[configdata.Layers](), errors: requestErrors,
	},
	"POST /api/v1/drain/replay": {
		id: "Replay", text: "Sends stored records upstream again. The response streams the progress, one line every " + api.ReplayInterval.String() +
			". The last line is `{}` if the replay has finished, or has an error. Closing the connection cancels the replay.",
		request: jsonOf[api.ReplayRequest](), response: body{"application/x-ndjson", []reflect.Type{reflect.TypeFor[api.ReplayLine]()}}, errors: requestErrors,
	},
	"GET /api/v1/viewer": {
		id: "GetViewer", text: "Returns what the client may see and do. It rejects wrong credentials, so it also serves to log in.", response: jsonOf[viewerResponse](),
	},
	"GET /api/v1/topics": {
		id: "GetTopicTree", text: "Returns the visible part of the topic tree, with each topic's last message.",
		parameters: []parameter{
			{"search", stringType, "A topic filter with a wildcard, or text that the topic must contain. Text ignores case."},
			{"depth", countType, "The number of levels that are expanded."},
			{"expand", stringsType, "Nodes to expand regardless of `depth`, by their path."},
			{"collapse", stringsType, "Nodes to collapse regardless of `depth`, by their path."},
		},
		response: jsonOf[topics.Tree](), errors: []int{400, 503},
	},
	"GET /api/v1/topics/messages": {
		id: "GetTopicMessages", text: "Returns a page of a topic's stored messages.",
		parameters: []parameter{
			{"topic", stringType, "One MQTT topic, without wildcards."},
			{"since", stringType, "The earliest timestamp, in RFC 3339 format or as an age such as `15m`."},
			{"until", timeType, "The latest timestamp."},
			{"after", stringType, "The `end` of a response: only messages that were committed after it."},
			{"before", stringType, "The `next` of a response: continues it, if the other parameters are the same."},
		},
		response: jsonOf[topics.History](), errors: []int{400, 503},
	},
	"GET /api/v1/fleet": {
		id: "GetFleet", text: "Returns the health of the site and its gateways. `cistern fleet --serve` serves it too, for all sites.",
		parameters: []parameter{
			siteParameter,
			{"rows", countType, "Limits the response to this many sites, and to what the web UI displays."},
			{"filter", stringType, "With `rows`: text that a site's name or state must contain. Ignores case."},
		},
		response: jsonOf[fleet.View](), errors: []int{503},
	},
	"GET /api/v1/fleet/history": {
		id: "GetFleetHistory", text: "Returns the last day's history of the site. `cistern fleet --serve` serves it too, for all sites.",
		parameters: []parameter{siteParameter}, response: jsonOf[fleet.History](), errors: []int{503},
	},
}

// requiredParameters have no default, in any operation.
var requiredParameters = []string{"signature", "topic"}

// internalPatterns are only meant for the gateways of a site and for the web UI, so the compatibility promise
// does not cover them.
var internalPatterns = []string{
	"POST /api/v1/devices/roster", "POST /api/v1/dismiss/local", "POST /api/v1/drain/skip-matching/local", "GET /api/v1/clock", "GET /api/v1/viewer",
	"GET /api/v1/topics", "GET /api/v1/topics/messages", "GET /api/v1/fleet", "GET /api/v1/fleet/history",
}

// listenerNames are explained in docs/reference/admin-api.md.
var listenerNames = map[audience]string{
	dataOwner: "socket", sitePort: "site-port", loopback: "tcp-loopback", authenticated: "tcp-https",
}

// TestOpenAPIDoc compares docs/reference/openapi.yaml with the routes of each listener, and with the Go types.
// TestAPIMatchesOpenAPI in package agent validates it, and checks a running gateway against it.
func TestOpenAPIDoc(t *testing.T) {
	server := &Server{WebUI: webui.Handler(nil), Topics: &topics.Browser{}}
	listeners, handlers := map[string][]audience{}, routeTable{}
	for _, clients := range []audience{dataOwner, sitePort, loopback, authenticated} {
		for pattern, h := range server.routes(clients) {
			listeners[pattern], handlers[pattern] = append(listeners[pattern], clients), h
		}
	}
	for _, pattern := range slices.AppendSeq(slices.Clone(internalPatterns), maps.Keys(handwritten)) {
		if handlers[pattern] == nil {
			t.Errorf("%s is described, but no listener serves it", pattern)
		}
	}
	types, operations := newSchemas(t), map[string]operation{}
	for pattern := range handlers {
		operations[pattern] = types.operation(pattern)
		types.content(operations[pattern].request, inRequest) // first, for the types that are also part of a response
		var described []string
		for _, p := range operations[pattern].parameters {
			if !strings.Contains(pattern, "{"+p.name) {
				described = append(described, p.name)
			}
		}
		if isVersioned(pattern) && !slices.Equal(described, queryParameters[pattern]) {
			t.Errorf("%s accepts the query parameters %v, but %v are described", pattern, queryParameters[pattern], described)
		}
	}
	paths := map[string]object{}
	for pattern, o := range operations {
		method, path, _ := strings.Cut(strings.Replace(pattern, "...", "", 1), " ")
		if paths[path] == nil {
			paths[path] = object{}
		}
		description := types.describe(pattern, o)
		addAccess(description, pattern, listeners[pattern], handlers[pattern])
		paths[path][strings.ToLower(method)] = description
	}
	types.of(reflect.TypeFor[api.ProblemDetails](), inResponse)

	// The handwritten start of the file ends within components.
	schemas := strings.TrimPrefix(toYAML(t, object{"components": object{"schemas": types.components}}), "components:\n")
	docgen.Compare(t, "../../docs/reference/openapi.yaml", "# The rest of this file is generated. To change it, edit its source and run: make docs",
		schemas+toYAML(t, object{"paths": paths}))
}

func toYAML(t *testing.T, v any) string {
	var text strings.Builder
	e := yaml.NewEncoder(&text)
	e.SetIndent(2)
	await.NoError(t, e.Encode(v))
	await.NoError(t, e.Close())
	return text.String()
}

// operation returns the handwritten operation for a pattern, or derives it from the request's declaration.
func (s *schemas) operation(pattern string) operation {
	if o, ok := handwritten[pattern]; ok {
		return o
	}
	route, declared := api.RouteFor(pattern), s.source("cistern/agent/api").requests[pattern]
	if route == nil || route.Response == nil {
		s.t.Fatalf("%s is served, but not described: add it to handwritten", pattern)
	}
	text, ok := strings.CutPrefix(declared.comment, declared.name+" ")
	if !ok {
		s.t.Fatalf("api.%s needs a doc comment that starts with its name", declared.name)
	}
	text = s.prose(route.Request, strings.ToUpper(text[:1])+text[1:])
	o := operation{id: declared.name, text: text, response: body{"application/json", []reflect.Type{route.Response}}, errors: requestErrors}
	if strings.HasPrefix(pattern, "POST ") {
		o.request = body{"application/json", []reflect.Type{route.Request}}
	}
	return o
}

// describe returns the OpenAPI Operation Object, without who may call it.
func (s *schemas) describe(pattern string, o operation) object {
	success := object{"description": "Success.", "content": s.content(o.response, inResponse)}
	responses := object{"200": success}
	for _, status := range o.errors {
		addError(responses, status)
	}
	if isVersioned(pattern) {
		addError(responses, http.StatusBadRequest) // see requireKnownParameters
	}
	switch pattern {
	case "GET /health":
		responses["503"] = object{"description": "A warning has the severity `error`.", "content": success["content"]}
	case "GET /debug/pprof/{profile...}":
		responses["404"] = object{"description": "There is no such profile.", "content": success["content"]}
	}
	group, _, _ := strings.Cut(auditAction(pattern), ".")
	d := object{"operationId": o.id, "summary": firstSentence(o.text), "description": o.text, "tags": []string{cmp.Or(group, "monitoring")}, "responses": responses}
	if o.request.mediaType != "" {
		request := object{"required": true, "content": s.content(o.request, inRequest)}
		if route := api.RouteFor(pattern); route.Request != nil {
			request["description"] = fmt.Sprintf("At most %d KiB.", cmp.Or(route.MaxBytes, api.DefaultMaxRequestBytes)>>10)
		}
		d["requestBody"] = request
	}
	var parameters []object
	for _, p := range o.parameters {
		parameters = append(parameters, s.describeParameter(pattern, p))
	}
	if parameters != nil {
		d["parameters"] = parameters
	}
	if slices.Contains(internalPatterns, pattern) {
		d["x-internal"] = true
		d["description"] = o.text + "\n\nInternal: this operation may change in any release."
	}
	return d
}

func (s *schemas) describeParameter(pattern string, p parameter) object {
	d := object{"name": p.name, "in": "query", "description": p.text}
	if strings.Contains(pattern, "{"+p.name) {
		d["in"] = "path"
	}
	if d["in"] == "path" || slices.Contains(requiredParameters, p.name) {
		d["required"] = true
	}
	d["schema"] = p.schema
	return d
}

// content returns the Media Type Objects for a body.
func (s *schemas) content(b body, dir direction) object {
	var alternatives []object
	for _, t := range b.types {
		if t.Kind() == reflect.Slice {
			alternatives = append(alternatives, s.orNull(t, dir))
		} else {
			alternatives = append(alternatives, s.of(t, dir))
		}
	}
	schema := object{"type": "string", "format": "binary"}
	switch {
	case len(alternatives) > 1:
		schema = object{"oneOf": alternatives}
	case len(alternatives) == 1:
		schema = alternatives[0]
	case b.mediaType == "text/plain":
		schema = stringType
	}
	return object{b.mediaType: object{"schema": schema}}
}

// addError refers to one of the responses at the start of openapi.yaml, unless the status has a description.
func addError(responses object, status int) {
	if key := strconv.Itoa(status); responses[key] == nil {
		responses[key] = object{"$ref": "#/components/responses/" + strings.ReplaceAll(http.StatusText(status), " ", "")}
	}
}

// addAccess adds who may call an operation, and the responses that the others get.
func addAccess(d object, pattern string, listeners []audience, h http.Handler) {
	var names []string
	for _, clients := range listeners {
		names = append(names, listenerNames[clients])
	}
	d["x-listeners"] = names
	text, responses := "Served on `"+strings.Join(names, "`, `")+"`.", d["responses"].(object)
	if needsOperator(pattern) {
		d["x-operator-key"] = true
		text += " On the site port, it needs an operator key."
		addError(responses, http.StatusForbidden)
	}
	if slices.Contains(listeners, authenticated) {
		d["security"] = []object{{}, {"basic": []string{}}}
		for _, status := range []int{401, 403, 429, 503} {
			addError(responses, status)
		}
		if g, ok := h.(guarded); ok {
			text += fmt.Sprintf(" On the TCP address, it needs a login if MQTT does, and %s.", cmp.Or(g.denial, "the ACL applies to each topic"))
		}
	}
	d["description"] = d["description"].(string) + "\n\n" + text
}
