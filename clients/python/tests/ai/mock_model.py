"""OpenAI's Chat Completions and Responses APIs on loopback, with a scripted model behind them."""

import contextlib
import json
import re
import threading
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

API_KEY = "test-credential-0123456789"


@dataclass
class Request:
    prompts: list
    results: list
    """The outputs of tool calls."""
    tools: dict
    """The schemas of the offered tools, by name."""


@dataclass
class Reply:
    text: str = ""
    calls: list = field(default_factory=list)
    """Pairs of a name and arguments."""
    status: int = 200
    headers: dict = field(default_factory=dict)
    hold: threading.Event | None = None
    """The stream stops after its first token, and ends unfinished when this is set."""
    error: str = ""
    """The stream fails with this code after its first token."""


def assistant(request):
    """Calls one tool twice in parallel, then a tool that needs approval, and then answers with the results."""
    if not request.results:
        return Reply("Let me look. ", [("weather", {"city": "Oslo"}), ("weather", {"city": "Lisbon"})])
    if len(request.results) == 2:
        return Reply("Booking now. ", [("book", {"city": "Lisbon"})])
    return Reply("; ".join(request.results))


class MockModel(ThreadingHTTPServer):
    daemon_threads = True
    request_queue_size = 128

    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.environment = {"OPENAI_BASE_URL": f"http://127.0.0.1:{self.server_port}/v1", "OPENAI_API_KEY": API_KEY}
        self.reset(None)

    def reset(self, effects):
        self.script = assistant
        self.requests = []
        self.bodies = []
        self.finished = []
        self._effects = effects

    @property
    def effects(self):
        return self._effects.read_text().splitlines() if self._effects.exists() else []

    def __enter__(self):
        threading.Thread(target=self.serve_forever, daemon=True).start()
        return self

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


def _text(content):
    return content if isinstance(content, str) else "".join(part.get("text", "") for part in content)


class _Handler(BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers["content-length"])))
        self.server.bodies.append(body)
        if self.path.endswith("/compact"):
            self._begin(200, {"content-type": "application/json"})
            self.wfile.write(json.dumps(_response("compact", "summary", [])[0]).encode())
            return
        items = body.get("messages") or body["input"]
        outputs = (it for it in items if it.get("role") == "tool" or it.get("type") == "function_call_output")
        tools = [tool.get("function", tool) for tool in body.get("tools") or () if tool["type"] == "function"]
        request = Request(
            prompts=[_text(item["content"]) for item in items if item.get("role") == "user"],
            results=[_text(item.get("output", item.get("content"))) for item in outputs],
            tools={tool["name"]: tool["parameters"] for tool in tools},
        )
        self.server.requests.append(request)
        reply = self.server.script(request)
        calls = [
            (f"call_{len(items)}_{index}", name, arguments if isinstance(arguments, str) else json.dumps(arguments))
            for index, (name, arguments) in enumerate(reply.calls)
        ]
        whole, events = (_chat if "messages" in body else _response)(f"{len(items)}", reply.text, calls)
        if reply.status != 200:
            # The SDK's own retries would hide those of the step.
            headers = {"content-type": "application/json", "x-should-retry": "false", **reply.headers}
            self._begin(reply.status, headers)
            self.wfile.write(json.dumps({"error": {"message": reply.text, "type": "error"}}).encode())
        elif body.get("stream"):
            with contextlib.suppress(ConnectionError):
                self._stream(request, reply, events)
        else:
            self.server.finished.append(request)
            self._begin(200, {"content-type": "application/json"})
            self.wfile.write(json.dumps(whole).encode())

    def _stream(self, request, reply, events):
        self._begin(200, {"content-type": "text/event-stream"})
        for number, (is_token, event) in enumerate(events, 1):
            if number == len(events):
                self.server.finished.append(request)
            self.wfile.write(f"data: {json.dumps(event)}\n\n".encode())
            if is_token and reply.error:
                failure = {"error": {"code": reply.error, "message": "The server had an error."}}
                if "type" in event:
                    response = events[0][1]["response"] | failure | {"status": "failed"}
                    failure = {"type": "response.failed", "response": response, "sequence_number": number}
                self.wfile.write(f"data: {json.dumps(failure)}\n\n".encode())
                return
            if is_token and reply.hold is not None:
                reply.hold.wait()
                return
        self.wfile.write(b"data: [DONE]\n\n")

    def _begin(self, status, headers):
        self.send_response(status)
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()


def _tokens(text):
    return re.findall(r"\S+\s*", text)


def _chat(id, text, calls):
    common = {"id": f"chat_{id}", "created": 1, "model": "mock"}
    calls = [
        {"index": index, "id": call, "type": "function", "function": {"name": name, "arguments": arguments}}
        for index, (call, name, arguments) in enumerate(calls)
    ]
    reason = "tool_calls" if calls else "stop"
    usage = {"prompt_tokens": 1, "completion_tokens": 1, "total_tokens": 2}
    message = {"role": "assistant", "content": text or None, **({"tool_calls": calls} if calls else {})}
    choices = [{"index": 0, "message": message, "finish_reason": reason}]

    def chunk(delta, reason=None):
        choice = {"index": 0, "delta": {"role": "assistant", **delta}, "finish_reason": reason}
        return common | {"object": "chat.completion.chunk", "choices": [choice]}

    events = [(True, chunk({"content": token})) for token in _tokens(text)]
    events += [(False, chunk({"tool_calls": [call]})) for call in calls]
    events.append((False, chunk({}, reason) | {"usage": usage}))
    return common | {"object": "chat.completion", "choices": choices, "usage": usage}, events


def _response(id, text, calls):
    content = [{"type": "output_text", "text": text, "annotations": []}]
    message = {"type": "message", "id": f"msg_{id}", "role": "assistant", "status": "completed", "content": content}
    output = [message] if text else []
    output += [
        {"type": "function_call", "id": f"fc_{call}", "call_id": call, "name": name, "arguments": arguments}
        for call, name, arguments in calls
    ]
    usage = {"input_tokens": 1, "output_tokens": 1, "total_tokens": 2}
    usage |= {"input_tokens_details": {"cached_tokens": 0}, "output_tokens_details": {"reasoning_tokens": 0}}
    whole = {"id": f"resp_{id}", "object": "response", "created_at": 1, "model": "mock", "status": "completed"}
    whole |= {"output": output, "usage": usage, "tools": [], "tool_choice": "auto", "parallel_tool_calls": True}
    events = [{"type": "response.created", "response": whole | {"output": [], "status": "in_progress"}}]
    for index, item in enumerate(output):
        added = item | {"content": []} if item is message else item
        events.append({"type": "response.output_item.added", "output_index": index, "item": added})
        place = {"item_id": item["id"], "output_index": index, "content_index": 0, "logprobs": []}
        tokens = _tokens(text) if item is message else ()
        events += [{"type": "response.output_text.delta", "delta": token, **place} for token in tokens]
        events.append({"type": "response.output_item.done", "output_index": index, "item": item})
    events.append({"type": "response.completed", "response": whole})
    return whole, [("delta" in event, event | {"sequence_number": number}) for number, event in enumerate(events)]
