package mosquitto

import (
	"math"
	"strings"
)

// spec describes a directive of mosquitto.conf(5).
type spec struct {
	scope  scope
	syntax syntax
	repeat repeat

	// The remaining fields classify a directive that no converter handled. If none of them applies, the
	// directive is a difference.
	same       []string // values that match the gateway's own behavior
	irrelevant string   // why the directive is not needed, whatever its value
	difference string   // how the gateway differs, and what to do about it
}

// scope says which section a directive belongs to.
type scope int

const (
	scopeGeneral         scope = iota
	scopeListener              // the listener above it in the same file, or else the default listener
	scopeDefaultListener       // the default listener, wherever the directive appears
	scopeSecurity              // scopeListener with per_listener_settings, otherwise scopeGeneral
	scopeBridge                // the connection above it in the same file
)

// repeat says what happens when a directive appears twice in one section.
type repeat int

const (
	lastWins repeat = iota
	once            // Mosquitto rejects it
	adds            // all occurrences apply
)

// aliases maps a directive's alternative names to its key in specs.
var aliases = map[string]string{
	"auth_plugin": "plugin", "maximum_qos": "max_qos", "retained_persistence": "persistence",
	"addresses": "address", "clientid": "remote_clientid", "username": "remote_username", "password": "remote_password",
}

// canonicalName returns the key in specs for a name in a file.
func canonicalName(name string) string {
	if strings.HasPrefix(name, "auth_opt_") || strings.HasPrefix(name, "plugin_opt_") {
		return "plugin_opt_*"
	}
	if key, ok := aliases[name]; ok {
		return key
	}
	return name
}

// specs lists every directive of Mosquitto 1.6, 2.0 and 2.1.
var specs = func() map[string]spec {
	all := map[string]spec{}
	for scope, table := range map[scope]map[string]spec{
		scopeGeneral: generalSpecs, scopeListener: listenerSpecs, scopeDefaultListener: defaultListenerSpecs,
		scopeSecurity: securitySpecs, scopeBridge: bridgeSpecs,
	} {
		for name, s := range table {
			s.scope = scope
			all[name] = s
		}
	}
	return all
}()

const (
	alwaysStored = "the gateway always stores messages, sessions and retained messages on disk"
	logsToStderr = "the gateway logs to standard error; with systemd, see `journalctl -u cistern`"
	noQueueLimit = "the gateway keeps messages for a client until the retention of their stream ends"
	upToSystemd  = "this is up to the program that starts the gateway, such as systemd"
	obsolete     = "Mosquitto ignores it too"
	pluginOnly   = "it only configures a plugin"
	noProxy      = "the gateway does not support the PROXY protocol: turn it off in the proxy"
)

var (
	isOff    = []string{"false"}
	isOn     = []string{"true"}
	uint16s  = numberIn(0, math.MaxUint16)
	logTypes = oneOf("none", "information", "notice", "warning", "error", "debug", "subscribe", "unsubscribe", "internal", "websockets", "all")
)

var generalSpecs = map[string]spec{
	"allow_duplicate_messages": {syntax: boolean, same: isOff,
		difference: "the gateway delivers a message once to a client, even if several of its subscriptions match: check that no client counts on the copies"},
	"auth_plugin_deny_special_chars": {syntax: boolean, irrelevant: pluginOnly},
	"autosave_interval":              {syntax: number, irrelevant: alwaysStored},
	"autosave_on_changes":            {syntax: boolean, irrelevant: alwaysStored},
	"check_retain_source": {syntax: boolean, same: isOff,
		difference: "the gateway still delivers a retained message after its publisher has lost the permission for the topic: delete such messages when you change the ACL"},
	"clientid_prefixes":            {syntax: text, repeat: once},
	"connection_messages":          {syntax: boolean, irrelevant: logsToStderr},
	"enable_control_api":           {syntax: boolean, same: isOff, difference: "the gateway has no $CONTROL topics: use `cistern status` and `cistern user`"},
	"ffdc_output":                  {syntax: anything, irrelevant: obsolete},
	"global_max_clients":           {syntax: number, same: []string{"-1"}, difference: "the gateway limits sessions by their size, not by their number: see docs/reference/limits.md"},
	"global_max_connections":       {syntax: number},
	"global_plugin":                {syntax: text, repeat: adds},
	"include_dir":                  {syntax: verbatim, repeat: adds, irrelevant: "Mosquitto ignores it in an included file"},
	"log_dest":                     {syntax: logDestination, repeat: adds, irrelevant: logsToStderr},
	"log_facility":                 {syntax: numberIn(0, 7), irrelevant: logsToStderr},
	"log_timestamp":                {syntax: boolean, irrelevant: logsToStderr},
	"log_timestamp_format":         {syntax: text, repeat: once, irrelevant: logsToStderr},
	"log_type":                     {syntax: optional(logTypes), repeat: adds},
	"max_inflight_bytes":           {syntax: number, irrelevant: "the gateway limits the memory of all clients together"},
	"max_inflight_messages":        {syntax: numberIn(math.MinInt32, math.MaxUint16), irrelevant: "the gateway keeps messages in order with up to 64 in flight, or fewer if an MQTT 5 client asks for that"},
	"max_keepalive":                {syntax: uint16s},
	"max_log_entries":              {syntax: anything, irrelevant: obsolete},
	"max_packet_size":              {syntax: numberIn(20, math.MaxInt32)},
	"max_queued_bytes":             {syntax: word, irrelevant: noQueueLimit},
	"max_queued_messages":          {syntax: word, irrelevant: noQueueLimit},
	"memory_limit":                 {syntax: numberIn(0, math.MaxInt64), irrelevant: "the gateway sizes its buffers by the host's memory"},
	"message_size_limit":           {syntax: numberIn(0, mqttMaxSize)},
	"packet_buffer_size":           {syntax: uint16s, irrelevant: "the gateway sizes its buffers automatically"},
	"per_listener_settings":        {syntax: boolean},
	"persistence":                  {syntax: boolean, irrelevant: alwaysStored},
	"persistence_file":             {syntax: text, repeat: once, irrelevant: alwaysStored},
	"persistence_location":         {syntax: text, repeat: once, irrelevant: alwaysStored + ", in the directory that data in [gateway] names"},
	"persistent_client_expiration": {syntax: optional(period)},
	"pid_file":                     {syntax: text, repeat: once, irrelevant: upToSystemd},
	"plugin_load":                  {syntax: wordList, repeat: adds, irrelevant: "a plugin only has an effect where plugin_use names it"},
	"plugin_opt_*":                 {syntax: wordList, repeat: adds, irrelevant: pluginOnly},
	"queue_qos0_messages":          {syntax: boolean},
	"retain_available": {syntax: boolean, same: isOn,
		difference: "the gateway always supports retained messages: check that no client sets the retain flag by mistake"},
	"retain_expiry_interval": {syntax: number, irrelevant: "the gateway never delivers a retained message that has expired"},
	"retry_interval":         {syntax: anything, irrelevant: obsolete},
	"set_tcp_nodelay":        {syntax: boolean, irrelevant: "the gateway always sets TCP_NODELAY"},
	"store_clean_interval":   {syntax: anything, irrelevant: obsolete},
	"sys_interval":           {syntax: uint16s, irrelevant: "the gateway updates its $SYS topics at a fixed interval"},
	"trace_level":            {syntax: anything, irrelevant: obsolete},
	"trace_output":           {syntax: anything, irrelevant: obsolete},
	"upgrade_outgoing_qos": {syntax: boolean, same: isOff,
		difference: "the gateway delivers with the lower QoS of message and subscription, as MQTT requires: publish with the QoS that subscribers need"},
	"user":                    {syntax: text, irrelevant: upToSystemd},
	"websockets_headers_size": {syntax: uint16s, irrelevant: "the gateway accepts WebSocket requests of up to 8 KiB"},
	"websockets_log_level":    {syntax: number, irrelevant: logsToStderr},
}

var defaultListenerSpecs = map[string]spec{
	"bind_address": {syntax: text, repeat: once},
	"port":         {syntax: numberIn(1, math.MaxUint16)},
}

var securitySpecs = map[string]spec{
	"acl_file":                   {syntax: text, repeat: once},
	"allow_anonymous":            {syntax: boolean},
	"allow_zero_length_clientid": {syntax: boolean, same: isOn},
	"auto_id_prefix":             {syntax: text, repeat: once, irrelevant: "the random client ids that the gateway assigns begin with auto-"},
	"password_file":              {syntax: text, repeat: once},
	"plugin":                     {syntax: text, repeat: adds},
	"psk_file":                   {syntax: text, repeat: once, irrelevant: "pre-shared keys are only used on a listener with psk_hint"},
}

var listenerSpecs = map[string]spec{
	"listener":                 {syntax: portAndHost},
	"accept_protocol_versions": {syntax: wordList},
	"bind_interface":           {syntax: text, repeat: once},
	"cafile":                   {syntax: text, repeat: once},
	"capath":                   {syntax: text, repeat: once},
	"certfile":                 {syntax: text, repeat: once},
	"ciphers":                  {syntax: text, repeat: once},
	"ciphers_tls1.3":           {syntax: text, repeat: once},
	"crlfile":                  {syntax: text, repeat: once},
	"dhparamfile":              {syntax: text, repeat: once, irrelevant: "the gateway has no DHE cipher suites; clients use ECDHE instead"},
	"disable_client_cert_date_checks": {syntax: boolean, same: isOff,
		difference: "the gateway rejects client certificates that have expired: renew them"},
	"enable_proxy_protocol":         {syntax: numberIn(1, 2)},
	"http_dir":                      {syntax: text, repeat: once, difference: "the gateway serves no files over HTTP: use a web server for them"},
	"keyfile":                       {syntax: text, repeat: once},
	"listener_allow_anonymous":      {syntax: boolean},
	"listener_auto_id_prefix":       {syntax: text, repeat: once, irrelevant: "the random client ids that the gateway assigns begin with auto-"},
	"max_connections":               {syntax: optional(number)},
	"max_qos":                       {syntax: numberIn(0, 2), same: []string{"2"}, difference: "the gateway always supports QoS 0, 1 and 2: set the QoS in the clients"},
	"max_topic_alias":               {syntax: uint16s, irrelevant: "MQTT 5 clients learn the gateway's own limit when they connect"},
	"max_topic_alias_broker":        {syntax: uint16s, irrelevant: "the gateway uses no more topic aliases than a client allows"},
	"mount_point":                   {syntax: text, repeat: once},
	"plugin_use":                    {syntax: text, repeat: adds},
	"protocol":                      {syntax: optional(oneOf("mqtt", "websockets", "http_api"))},
	"proxy_protocol_v2_require_tls": {syntax: boolean, same: isOff, difference: noProxy},
	"psk_hint":                      {syntax: text, repeat: once},
	"require_certificate":           {syntax: boolean, same: isOff},
	"socket_domain":                 {syntax: oneOf("ipv4", "ipv6")},
	"tls_engine":                    {syntax: text, repeat: once, irrelevant: "the gateway does its own cryptography"},
	"tls_engine_kpass_sha1":         {syntax: text, irrelevant: "it only configures an OpenSSL engine"},
	"tls_keyform":                   {syntax: text},
	"tls_version":                   {syntax: text, repeat: once},
	"use_identity_as_username":      {syntax: boolean, same: isOff},
	"use_subject_as_username":       {syntax: boolean, same: isOff},
	"use_username_as_clientid":      {syntax: boolean, same: isOff},
	"websockets_origin":             {syntax: text, repeat: adds},
}

// mqttMaxSize is the largest size that an MQTT packet header can express (MQTT 5, section 1.5.5).
const mqttMaxSize = 268_435_455
