import asyncio
import json
import logging
import os
import sys
from pathlib import Path
from urllib.parse import quote

import rekindle

app = rekindle.App("till", processes=1, max_restarts=0, environment={"REKINDLE_PUBLIC_URL": "http://127.0.0.1"})


def spellings(url):
    return [url, quote(url, safe=""), json.dumps(url).replace("/", "\\/"), url.rpartition("/")[2]]


def nested_spellings(url):
    escaped = url.replace("/", "\\/")
    in_json = [url.replace("/", "\\u002F"), json.dumps(escaped).replace("/", "\\/")]
    return [escaped, *in_json, quote(escaped, safe=""), quote(url, safe="%"), quote(quote(quote(url, safe="")))]


def refuse(url):
    raise ConnectionError(f"cannot register {url}")


@app.workflow
async def echo(ctx, url: str):
    return [url, *nested_spellings(url)]


@app.workflow
async def pay(ctx):
    callback = ctx.callback(int)
    url = callback.url
    logging.info("confirm at %s", spellings(url))
    await ctx.step("register", spellings, url)
    # The preview ends within the token.
    await ctx.step("cut", len, url.rjust(203))
    await asyncio.gather(ctx.step("refuse", refuse, url), return_exceptions=True)
    await ctx.call("till.echo", url)
    await ctx.stream(url)
    await ctx.output({"url": url, "binary": b"\xff"})
    await ctx.output(url)
    await ctx.publish(url)
    await ctx.signal("never", about=url)


@app.workflow
async def talk(ctx, text: str):
    print(text, file=sys.stderr, flush=True)
    if text == "fatal":
        os._exit(3)


def call_provider():
    key = os.environ["API_KEY"]
    raise rekindle.TerminalError(f"rejected {key} at /?key={quote(key, safe='')}") from ValueError(repr(key))


@app.on_load("traced")
def trace_to_file():
    from opentelemetry import trace
    from opentelemetry.sdk.trace import TracerProvider, export

    provider = TracerProvider()
    exporter = export.ConsoleSpanExporter(out=Path(os.environ["TILL_SPANS"]).open("a"))
    provider.add_span_processor(export.SimpleSpanProcessor(exporter))
    trace.set_tracer_provider(provider)


@app.workflow(secrets={"API_KEY": {"env": "TILL_KEY"}})
async def traced(ctx):
    await ctx.step("call", call_provider)
