"""LangChain's `RedisCache`, which stores the answers of a model as JSON documents."""

import pytest
from langchain_core.language_models import FakeListChatModel
from langchain_redis import RedisCache


@pytest.mark.quick
def test_a_model_is_asked_once_for_each_prompt(url):
    cache = RedisCache(redis_url=url, ttl=600)
    model = FakeListChatModel(responses=["première", "long " * 5_000, "third"], cache=cache)
    assert [model.invoke(prompt).content for prompt in "abab"] == ["première", "long " * 5_000] * 2
    cache.clear()
    assert model.invoke("a").content == "third"
