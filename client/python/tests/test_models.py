"""Models and tokenizers of transformers, and `safe_open`, with a URL in place of their directory."""

from pathlib import Path

import pytest
from scripts import run_python, write_script

pytest.importorskip("transformers")

SAFE_OPEN = """
    import sys
    import safetensors.numpy, safetensors.torch, torch
    from safetensors import SafetensorError, safe_open
    import millpond

    # Also for functions that were imported by name.
    millpond.intercept()

    def facts(root):
        tensors = {"rows": torch.arange(24.0).view(4, 3, 2), "one": torch.tensor(1), "empty": torch.ones(0, 2)}
        safetensors.torch.save_file(tensors, f"{root}/a", {"step": "7"})
        with safe_open(f"{root}/a", framework="pt", device="cpu") as file:
            yield file.keys(), file.metadata(), {name: file.get_tensor(name).tolist() for name in file.keys()}
            rows = file.get_slice("rows")
            yield rows.get_shape(), rows.get_dtype(), file.get_slice("one")[...].tolist()
            yield [part.tolist() for part in (rows[...], rows[1], rows[-1], rows[1:3], rows[1::2], rows[2:, 1:])]
            yield [part.tolist() for part in (rows[:, 1], rows[..., 1], rows[2:2], rows[3:9])]
            try:
                file.get_tensor("none")
            except SafetensorError as error:
                yield str(error)
        safetensors.numpy.save_file(safetensors.numpy.load_file(f"{root}/a"), f"{root}/b")
        with safe_open(f"{root}/b", "np") as file:
            yield file.metadata(), file.get_slice("rows")[1:2].tolist()

    url, local = sys.argv[1:]
    assert list(facts(url)) == list(facts(local))

    safetensors.torch.save_file({"large": torch.ones(16, 1 << 18)}, f"{url}/large")
    before = millpond.stats()
    assert safe_open(f"{url}/large", "pt").get_slice("large")[15].sum() == 1 << 18
    assert sum(vars(millpond.stats()).values()) - sum(vars(before).values()) < 2 << 20
"""


def test_safe_open_does_the_same_as_with_a_local_file(url: str, tmp_path: Path) -> None:
    run_python(write_script(tmp_path, SAFE_OPEN), url, tmp_path)


PRETRAINED = """
    import json, os, pathlib, sys
    import tokenizers, torch
    from transformers import AutoModel, AutoTokenizer, BertConfig, BertModel, BertTokenizer, GPT2Tokenizer

    def facts(root):
        torch.manual_seed(0)
        sizes = {"hidden_size": 8, "num_hidden_layers": 2, "num_attention_heads": 1, "intermediate_size": 8}
        model = BertModel(BertConfig(vocab_size=9, **sizes)).eval()
        path = pathlib.Path(root)
        for name in ("words", "merges", "pickled"):
            (path / name).mkdir()
        (path / "words/vocab.txt").write_text("[PAD]\\n[UNK]\\n[CLS]\\n[SEP]\\n[MASK]\\na\\nb\\n##b\\n")
        (path / "merges/vocab.json").write_text(json.dumps({"a": 0, "b": 1, "ab": 2, "<|endoftext|>": 3}))
        (path / "merges/merges.txt").write_text("#version: 0.2\\na b\\n")
        yield GPT2Tokenizer.from_pretrained(f"{root}/merges")("abb")["input_ids"]
        tokenizer = BertTokenizer.from_pretrained(f"{root}/words")

        model.save_pretrained(f"{root}/whole")
        model.save_pretrained(path / "shards", max_shard_size="2KB")
        model.config.save_pretrained(f"{root}/pickled")
        torch.save(model.state_dict(), f"{root}/pickled/pytorch_model.bin")
        for directory in (f"{root}/whole", path / "shards", f"{root}/pickled"):
            tokenizer.save_pretrained(directory)
            tokens = AutoTokenizer.from_pretrained(directory)("ab b", return_tensors="pt")
            output = AutoModel.from_pretrained(directory)(**tokens)[0]
            assert torch.allclose(output, model(**tokens)[0], atol=1e-6)
            yield sorted(os.listdir(directory)), tokens["input_ids"].tolist()

        plain = tokenizers.Tokenizer.from_file(f"{root}/whole/tokenizer.json")
        yield [name.removeprefix(root) for name in plain.model.save(f"{root}/words", "again")]
        yield (path / "words/again-vocab.txt").read_text()
        trained = tokenizers.Tokenizer(tokenizers.models.BPE())
        trained.train([f"{root}/merges/merges.txt"], tokenizers.trainers.BpeTrainer(show_progress=False))
        yield trained.get_vocab_size()

    url, local = (list(facts(root)) for root in sys.argv[1:])
    assert url == local, (url, local)
    assert url[0] == [2, 1] and url[1][1] == [[2, 5, 7, 6, 3]], url
"""


@pytest.mark.long
def test_models_and_tokenizers_are_saved_and_loaded_by_url(url: str, tmp_path: Path) -> None:
    run_python("-m", "millpond", write_script(tmp_path, PRETRAINED), url, tmp_path, HF_HUB_OFFLINE="1")


REAL_MODEL = """
    import shutil, sys, torch
    from transformers import AutoModel, AutoTokenizer

    def outputs(directory):
        tokenizer, model = AutoTokenizer.from_pretrained(directory), AutoModel.from_pretrained(directory)
        tokens = tokenizer(["A pond feeds the mill.", "Caches keep GPUs busy"], padding=True, return_tensors="pt")
        for each in (tokenizer, model):
            each.save_pretrained(f"{url}/saved")
        return model(**tokens).last_hidden_state

    url, local = sys.argv[1:]
    shutil.copytree(local, f"{url}/model")
    expected = outputs(local)
    assert expected.shape[-1] == 384
    for directory in (f"{url}/model", f"{url}/model", f"{url}/saved"):
        assert torch.equal(outputs(directory), expected), directory
"""
DOWNLOAD = """
    import os
    # The other tests must not reach the hub.
    del os.environ["HF_ENDPOINT"]
    from huggingface_hub import snapshot_download

    files = ["config.json", "model.safetensors", "*token*.json", "vocab.txt"]
    print(snapshot_download("sentence-transformers/all-MiniLM-L6-v2", allow_patterns=files))
"""


@pytest.mark.long
def test_a_real_model_gives_the_outputs_of_a_local_copy(url: str, tmp_path: Path) -> None:
    try:
        local = run_python(write_script(tmp_path, DOWNLOAD), HF_HOME=str(tmp_path / "hub")).splitlines()[-1]
    except AssertionError as error:
        pytest.skip(f"the model cannot be downloaded: {str(error).splitlines()[-1]}")
    run_python("-m", "millpond", write_script(tmp_path, REAL_MODEL), url, local, HF_HUB_OFFLINE="1")
