"""Data-parallel softmax regression that tells penguin species apart.

The data is cut into a fixed number of shards, and the server adds their gradients in shard order. The weights are
therefore the same, bit for bit, with any number of trainers.
"""

import csv
import hashlib
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

import rekindle

Array = NDArray[np.float64]

SHARDS = 16
SPECIES = ["Adelie", "Chinstrap", "Gentoo"]
MEASURES = ["bill_length_mm", "bill_depth_mm", "flipper_length_mm", "body_mass_g"]


def load() -> tuple[Array, Array]:
    """Returns the standardised measures with a column of ones, and the one-hot species."""
    with open(Path(__file__).with_name("penguins.csv"), newline="") as file:
        rows = [row for row in csv.DictReader(file) if row["body_mass_g"] != "NA"]
    measures = np.array([[float(row[name]) for name in MEASURES] for row in rows])
    features = np.column_stack([(measures - measures.mean(0)) / measures.std(0), np.ones(len(rows))])
    return features, np.eye(len(SPECIES))[[SPECIES.index(row["species"]) for row in rows]]


FEATURES, LABELS = load()


def gradient(weights: Array, shard: int) -> Array:
    features, labels = FEATURES[shard::SHARDS], LABELS[shard::SHARDS]
    scores = np.exp(features @ weights)
    return np.asarray(features.T @ (scores / scores.sum(1, keepdims=True) - labels))


app = rekindle.App("training")


@app.role("server")
async def server(ctx: rekindle.Context, steps: int = 100) -> dict[str, object]:
    step, weights = ctx.restored or (0, np.zeros((FEATURES.shape[1], len(SPECIES))))
    while True:
        await ctx.checkpoint((step, weights))
        if step == steps:
            break
        await ctx.send("trainer[*]", "weights", weights)
        replies = await ctx.gather("trainer")
        weights = weights - sum(shard for reply in replies for shard in reply.payload) / len(FEATURES)
        step += 1
    await ctx.send("trainer[*]", "stop")
    correct = int(((FEATURES @ weights).argmax(1) == LABELS.argmax(1)).sum())
    return {"correct": correct, "of": len(FEATURES), "weights": hashlib.sha256(weights.tobytes()).hexdigest()[:16]}


@app.role("trainer", count=4)
async def trainer(ctx: rekindle.Context) -> None:
    while True:
        await ctx.checkpoint()
        message = await ctx.receive("server")
        if message.label == "stop":
            return
        size = ctx.size("trainer")
        shards = range((ctx.index - 1) * SHARDS // size, ctx.index * SHARDS // size)
        await ctx.send("server", "gradients", [gradient(message.payload, shard) for shard in shards])
