"""Clients of etcd's API over gRPC and JSON. Requests are dictionaries of fields. Answers have the
form of decoded JSON: numbers are text, bytes are base64, and defaults are absent."""

import json
import queue
import sys
import threading
import urllib.error

import grpc
from google.protobuf.json_format import MessageToDict
from google.protobuf.message_factory import GetMessageClass
from servers import INSTALLED, PATIENCE_S, http

sys.path.append(str(INSTALLED / "proto"))
METHODS = {
    method.name: method
    for file in ["rpc.proto", "v3lock.proto", "v3election.proto"]
    for service in grpc.protos(file).DESCRIPTOR.services_by_name.values()
    for method in service.methods
}
PATHS = {
    "Range": "kv/range",
    "Put": "kv/put",
    "DeleteRange": "kv/deleterange",
    "Txn": "kv/txn",
    "Compact": "kv/compaction",
    "Watch": "watch",
    "LeaseGrant": "lease/grant",
    "LeaseRevoke": "lease/revoke",
    "LeaseKeepAlive": "lease/keepalive",
    "LeaseTimeToLive": "lease/timetolive",
    "LeaseLeases": "lease/leases",
    "Lock": "lock/lock",
    "Unlock": "lock/unlock",
    "Campaign": "election/campaign",
    "Proclaim": "election/proclaim",
    "Leader": "election/leader",
    "Observe": "election/observe",
    "Resign": "election/resign",
}
ALL_KEYS = {"key": b"\0", "range_end": b"\0"}


def revision_of(answer):
    return int(answer["header"].get("revision", 0))


class Grpc:
    def __init__(self, address, credentials=None):
        options = [("grpc.max_receive_message_length", -1), ("grpc.enable_http_proxy", 0)]
        if credentials:
            self.channel = grpc.secure_channel(address, credentials, options)
        else:
            self.channel = grpc.insecure_channel(address, options)

    def close(self):
        self.channel.close()

    def call(self, name, request):
        """Return the first answer, or the error."""
        if METHODS[name].server_streaming:
            call = self.stub(self.channel.unary_stream, name)(request, timeout=PATIENCE_S)
            return outcome(call, next)
        return outcome(self.begin(name, request))

    def ok(self, name, /, **request):
        answer = self.call(name, request)
        assert "code" not in answer, (name, answer)
        return answer

    def begin(self, name, request):
        """Return a future for `outcome`. A request of bytes is sent as it is."""
        return self.stub(self.channel.unary_unary, name).future(request, timeout=PATIENCE_S)

    def stream(self, name):
        return Stream(self.stub(self.channel.stream_stream, name))

    def stub(self, kind, name):
        method = METHODS[name]
        answer = GetMessageClass(method.output_type)
        return kind(
            f"/{method.containing_service.full_name}/{name}",
            lambda r: r if isinstance(r, bytes) else message(name, r).SerializeToString(),
            lambda data: as_json(answer.FromString(data)),
        )


def outcome(call, take=lambda future: future.result()):
    try:
        return take(call)
    except grpc.RpcError as error:
        return {"code": error.code().value[0], "message": error.details()}
    finally:
        call.cancel()


class Stream:
    def __init__(self, stub):
        self.requests, self.answers = queue.SimpleQueue(), queue.SimpleQueue()
        self.call = stub(iter(self.requests.get, None))
        threading.Thread(target=self.read, daemon=True).start()

    def send(self, **request):
        self.requests.put(request)

    def receive(self, patience_s=PATIENCE_S):
        answer = self.answers.get(timeout=patience_s)
        if isinstance(answer, Exception):
            raise answer
        return answer

    def close(self):
        self.requests.put(None)
        self.call.cancel()

    def read(self):
        try:
            for answer in self.call:
                self.answers.put(answer)
            self.answers.put(EOFError("the server has ended the stream"))
        except grpc.RpcError as error:
            self.answers.put(error)


class Json:
    def __init__(self, address):
        self.url = f"http://{address}"

    def close(self):
        pass

    def call(self, name, request):
        """Return the first answer, or the error, with the HTTP status."""
        with self.open(name, request) as answer:
            return {"status": answer.status, **json.loads(answer.readline())}

    def open(self, name, request):
        return self.send(f"/v3/{PATHS[name]}", json.dumps(as_json(message(name, request))).encode())

    def send(self, path, body):
        try:
            return http(self.url + path, body)
        except urllib.error.HTTPError as error:
            return error


def message(name, request):
    return GetMessageClass(METHODS[name].input_type)(**request)


def as_json(message):
    return MessageToDict(message, preserving_proto_field_name=True)
