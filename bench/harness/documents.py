"""The JSON documents of the benchmarks."""

import json
import random


def compact(value: object) -> str:
    return json.dumps(value, separators=(",", ":"))


def typical_document(number: int) -> str:
    """Returns a customer record of about 1 KB."""
    rng = random.Random(number)
    orders = [
        {
            "id": rng.randrange(10**8),
            "sku": f"SKU-{rng.randrange(10**6):06}",
            "quantity": rng.randint(1, 9),
            "price": rng.randrange(100, 50_000) / 100,
            "shipped": rng.random() < 0.8,
            "date": f"2025-{rng.randint(1, 12):02}-{rng.randint(1, 28):02}",
        }
        for _ in range(6)
    ]
    return compact(
        {
            "id": number,
            "name": f"Customer {number}",
            "email": f"customer{number}@example.com",
            "active": True,
            "visits": rng.randrange(1000),
            "tags": rng.sample(["new", "loyal", "mobile", "newsletter", "business", "returns"], 3),
            "settings": {"language": "en", "currency": "EUR", "theme": "dark", "referrer": None},
            "address": {"street": f"{rng.randrange(200)} Station Road", "city": "Southampton", "zip": "SO14 7DU"},
            "orders": orders,
            "session": rng.randbytes(48).hex(),
        }
    )
