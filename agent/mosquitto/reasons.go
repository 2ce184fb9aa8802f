package mosquitto

import (
	"slices"
	"strings"
)

const (
	keptAnyway  = "not needed: each message is on flash before it is confirmed"
	logToStderr = "not needed: the log goes to stderr; with systemd `journalctl -u cistern` shows it"
	noQueue     = "not needed: messages for a client are stored until their retention ends (retention in [[stream]])"
	ofSystemd   = "not needed: this is a setting of the program that starts the gateway, such as systemd"
	fixedTLS    = "not needed: the gateway always allows TLS 1.2 and 1.3 with secure cipher suites, and no others"
	noPSK       = "the gateway does not support pre-shared keys: use certificates, or passwords over TLS"
	byPlugin    = "the gateway has no plugins: add users with `cistern user add`, and rules to acl_file"
	ownBridge   = "not needed: the gateway reconnects by itself, and keeps its session at the broker"
)

// reasons has the notes about options without a counterpart: the reason, and what the operator can
// do. A key that ends with * is for all options with that prefix.
var reasons = map[string]string{
	"allow_duplicate_messages":        "not needed: a message is delivered once, also if subscriptions overlap",
	"allow_zero_length_clientid":      "clients without a client id always get one",
	"accept_protocol_versions":        "MQTT 3.1, 3.1.1 and 5 are always allowed",
	"auth_opt_*":                      byPlugin,
	"auth_plugin":                     byPlugin,
	"auth_plugin_deny_special_chars":  byPlugin,
	"auto_id_prefix":                  "client ids that the gateway gives begin with auto-",
	"autosave_interval":               keptAnyway,
	"autosave_on_changes":             keptAnyway,
	"bind_interface":                  "set address to that of the interface",
	"check_retain_source":             "a retained message stays if its publisher loses the right to the topic: publish an empty message to delete it",
	"ciphers":                         fixedTLS,
	"ciphers_tls1.3":                  fixedTLS,
	"clientid_prefixes":               "write rules for client ids into acl_file: pattern lines with %c",
	"connection_messages":             "not needed: the log has the clients that were refused or disconnected",
	"dhparamfile":                     fixedTLS,
	"disable_client_cert_date_checks": "a client certificate that has expired is refused",
	"enable_control_api":              "use commands such as `cistern status` and `cistern user`",
	"enable_proxy_protocol":           "the gateway does not support the PROXY protocol: turn it off in the proxy",
	"global_plugin":                   byPlugin,
	"global_max_clients":              "the gateway does not limit the number of sessions",
	"global_max_connections":          "the counterpart is connections_max in [mqtt]",
	"http_dir":                        "the gateway serves no files: use a web server, and add its address to origins",
	"include_dir":                     "this folder does not exist: run the command on the machine of the broker",
	"log_dest":                        logToStderr,
	"log_facility":                    logToStderr,
	"log_timestamp":                   logToStderr,
	"log_timestamp_format":            logToStderr,
	"max_inflight_bytes":              "not needed: the memory of all clients together has a limit",
	"max_inflight_messages":           "not needed: a client has at most 64 unconfirmed messages, or fewer if an MQTT 5 client asks for that",
	"max_qos":                         "QoS 0, 1 and 2 are always allowed",
	"max_queued_bytes":                noQueue,
	"max_queued_messages":             noQueue,
	"max_topic_alias":                 "not needed: clients may use topic aliases",
	"max_topic_alias_broker":          "not needed: clients may use topic aliases",
	"maximum_qos":                     "QoS 0, 1 and 2 are always allowed",
	"memory_limit":                    "not needed: messages in memory take an eighth of the machine's, and 64MiB at most",
	"mount_point":                     "the gateway can't add a prefix to topics: let the devices publish with it",
	"persistence":                     keptAnyway,
	"persistence_file":                keptAnyway,
	"persistence_location":            keptAnyway + "; the folder is data in [gateway]",
	"pid_file":                        ofSystemd,
	"plugin":                          byPlugin,
	"plugin_*":                        byPlugin,
	"proxy_protocol_v2_require_tls":   "the gateway does not support the PROXY protocol",
	"psk_file":                        noPSK,
	"psk_hint":                        noPSK,
	"queue_qos0_messages":             noQueue,
	"retain_available":                "retained messages are always allowed",
	"retained_persistence":            keptAnyway,
	"retry_interval":                  "not needed: a client gets unconfirmed messages again when it reconnects, as MQTT requires",
	"set_tcp_nodelay":                 "not needed: it is always on",
	"socket_domain":                   "set the host in address to 0.0.0.0 for IPv4 only, or to [::] for IPv6 only",
	"sys_interval":                    "not needed: $SYS topics have a fixed interval",
	"tls_engine":                      "the gateway can't use keys in hardware: name a file with key_file",
	"tls_engine_kpass_sha1":           "the gateway can't use keys in hardware: name a file with key_file",
	"tls_keyform":                     "the gateway can't use keys in hardware: name a file with key_file",
	"tls_version":                     fixedTLS,
	"upgrade_outgoing_qos":            "messages are delivered with the lower of the two QoS levels, as MQTT requires",
	"user":                            ofSystemd,
	"websockets_headers_size":         "not needed: a WebSocket request may have 8 KiB",
	"websockets_log_level":            logToStderr,

	"bridge_alpn":                    "the gateway sends no ALPN: use a port of the broker that does not need it",
	"bridge_attempt_unsubscribe":     ownBridge,
	"bridge_bind_address":            "the gateway uses the address that the system's routes select",
	"bridge_identity":                noPSK,
	"bridge_insecure":                "the broker's certificate is always checked: set server_name to the name in it",
	"bridge_max_packet_size":         "not needed",
	"bridge_max_topic_alias":         "not needed",
	"bridge_outgoing_retain":         "not needed: the retain flag is sent with the message",
	"bridge_protocol_version":        "not needed",
	"bridge_psk":                     noPSK,
	"bridge_receive_maximum":         "the counterpart is window in [[mqtt.source]]",
	"bridge_reload_type":             ownBridge,
	"bridge_require_ocsp":            "the gateway does not support OCSP",
	"bridge_session_expiry_interval": ownBridge,
	"bridge_tcp_keepalive":           ownBridge,
	"bridge_tcp_user_timeout":        ownBridge,
	"bridge_tls_version":             fixedTLS,
	"bridge_ciphers":                 fixedTLS,
	"bridge_ciphers_tls1.3":          fixedTLS,
	"cleansession":                   "the gateway always keeps a session at the broker, so that nothing is lost while it is away",
	"idle_timeout":                   ownBridge,
	"keepalive_interval":             ownBridge,
	"local_cleansession":             "not needed: the gateway does not connect to itself",
	"local_clientid":                 "not needed: the gateway does not connect to itself",
	"local_password":                 "not needed: the gateway does not connect to itself",
	"local_username":                 "not needed: the gateway does not connect to itself",
	"notification_topic":             "`cistern status` shows whether the broker is connected",
	"notifications":                  "`cistern status` shows whether the broker is connected",
	"notifications_local_only":       "`cistern status` shows whether the broker is connected",
	"restart_timeout":                ownBridge,
	"round_robin":                    "the gateway uses only one address",
	"start_type":                     "the gateway is always connected",
	"threshold":                      "the gateway is always connected",
	"try_private":                    "not needed",
}

// reason returns the text of the note about an unused line.
func reason(o option) string {
	if why, ok := reasons[o.key]; ok {
		return why
	}
	for begin, why := range reasons {
		if prefix, ok := strings.CutSuffix(begin, "*"); ok && strings.HasPrefix(o.key, prefix) {
			return why
		}
	}
	switch {
	case slices.Contains(perListener, o.key):
		return "has no effect in this place: it belongs below a listener line, or needs certfile or require_certificate"
	case slices.Contains(ofBridge, o.key):
		return "has no effect in this place: it belongs below a connection line"
	}
	return "this is not a known option of Mosquitto"
}
